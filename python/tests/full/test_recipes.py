"""The manual's Celery and Django recipes, each in an empty project and with concurrent callers."""

import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import httpx
import psycopg
import pytest
from manual import DJANGO, PYTHON, blocks
from support import LIMIT, run, until
from test_frameworks import service

# It stands for the mail server, and returns only when 50 invoices are being sent at once.
MAIL = """
import os, threading
import leasehold_lock as lh
from celery.signals import task_success

client, everyone = lh.Client(os.environ["LEASEHOLD_STORE"]), threading.Barrier(50)

def note(line):
    with open("log", "a") as log:
        log.write(f"{line}\\n")

def print(_, number):
    everyone.wait()
    note(number)

task_success.connect(lambda result, **_: result is lh.SKIPPED and note("skipped"), weak=False)
"""

# It stops itself while its transaction has the account's row locked.
FROZEN_CREDIT = """
import os, signal
from django.db.models.signals import pre_save
from shop.views import add_credit

pre_save.connect(lambda **_: os.kill(os.getpid(), signal.SIGSTOP), weak=False)
add_credit(1, 2**62)
"""


def test_celery_sends_invoices_in_parallel_and_each_once(redis_url, name, tmp_path, monkeypatch):
    monkeypatch.setenv("CELERY_BROKER_URL", redis_url.partition("?")[0])
    monkeypatch.setenv("LEASEHOLD_STORE", redis_url)
    (tmp_path / "billing.py").write_text(MAIL + blocks(PYTHON, "## Celery")[0])
    (log := tmp_path / "log").touch()
    args = [
        "celery",
        "--app=billing:tasks",
        "worker",
        "--pool=gevent",
        "--concurrency=120",
        f"--queues={name}",
    ]
    source = """
        import sys
        sys.path.insert(0, sys.argv[1])
        from billing import send_invoice

        for number in range(200):
            send_invoice.apply_async((number // 2,), queue=sys.argv[2])
    """
    with service([*args, "--without-gossip", "--without-mingle"], tmp_path, redis_url, name):
        run(source, tmp_path, name)
        until(lambda: len(log.read_text().split()) >= 200, 2 * LIMIT)
    assert sorted(log.read_text().split()) == sorted([*map(str, range(100)), *["skipped"] * 100])


@pytest.mark.timeout(300)  # It starts Django eight times.
def test_django_loses_no_update(postgres_url, name, tmp_path):
    def python(*args):
        return subprocess.run([sys.executable, *args], cwd=tmp_path, capture_output=True, text=True)

    def must(*args):
        done = python(*args)
        assert done.returncode == 0, done.stderr

    with psycopg.connect(postgres_url, autocommit=True) as db:
        db.execute(f'CREATE DATABASE "{name}"')
    must("-m", "django", "startproject", "site_", ".")
    must("manage.py", "startapp", "shop")
    for block in blocks(DJANGO, "# Django"):
        (tmp_path / block.split()[1]).write_text(block)
    server = urlsplit(postgres_url)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": name, "ATOMIC_REQUESTS": True}
    database |= {"HOST": server.hostname, "PORT": server.port, "USER": "postgres", "PASSWORD": "a b&c@/+%"}
    with (tmp_path / "site_/settings.py").open("a") as settings:
        settings.write(f"INSTALLED_APPS += ['shop']\nDATABASES = {{'default': {database}}}\n")
    with (tmp_path / "site_/urls.py").open("a") as urls:
        urls.write("from shop.views import credit\nurlpatterns += [path('<int:pk>', credit)]\n")
    for command in ("makemigrations", "migrate", "test"):
        must("manage.py", command)
    must("manage.py", "shell", "-c", "from shop.models import Account; Account.objects.create(pk=1)")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"http://127.0.0.1:{listener.getsockname()[1]}/1"
        args = ["gunicorn", "--workers=3", "--no-control-socket", f"--bind=fd://{listener.fileno()}"]
        with (
            service([*args, "--preload", "site_.wsgi"], tmp_path, "", name, pass_fds=[listener.fileno()]),
            httpx.Client(timeout=LIMIT, trust_env=False) as http,
            ThreadPoolExecutor(6) as pool,
        ):
            # The first response also waits for Django to start.
            assert http.get(f"{address}0", timeout=None).status_code == 404
            balances = pool.map(lambda _: http.get(address).raise_for_status().json()["balance"], range(100))
            assert sorted(balances) == list(range(1, 101))
    stale = python("manage.py", "shell", "-c", "from shop.views import add_credit; add_credit(1, 7)")
    assert "Lost: a later holder" in stale.stderr

    shell = [sys.executable, "manage.py", "shell", "-c"]
    with subprocess.Popen([*shell, FROZEN_CREDIT], cwd=tmp_path) as frozen:
        try:
            assert os.WIFSTOPPED(os.waitpid(frozen.pid, os.WUNTRACED)[1])
            successor = "from shop.views import add_credit; assert add_credit(1, 2**62 + 1) == 101"
            subprocess.run([*shell, successor], cwd=tmp_path, timeout=3 * LIMIT, check=True)
        finally:
            frozen.kill()
