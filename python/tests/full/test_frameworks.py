"""Real gunicorn and Celery workers, forked from a process that has used its client."""

import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from counter import assert_serial
from support import LIMIT, TTL, run

import leasehold_lock as lh

HERE = Path(__file__).resolve().parent


@contextmanager
def service(args, folder, url, name, **options):
    """Runs `python -m ARGS`, which must then shut down cleanly at SIGTERM."""
    path = os.pathsep.join(filter(None, [str(HERE), str(HERE.parent), os.environ.get("PYTHONPATH")]))
    process = subprocess.Popen(
        [sys.executable, "-m", *args],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": path, "LEASEHOLD_STORE": url, "LOCK_NAME": name},
        stdin=subprocess.DEVNULL,
        start_new_session=True,
        **options,
    )
    try:
        yield process
        process.terminate()
        assert process.wait(LIMIT) == 0
    finally:
        if process.returncode is None:
            # Its own process group, with the workers.
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def test_gunicorn_workers_lock_with_the_masters_client(server_url, name, tmp_path):
    rival = lh.Client(server_url)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"http://127.0.0.1:{listener.getsockname()[1]}"
        args = ["gunicorn", "--preload", "--workers=2", "--max-requests=5", "--no-control-socket"]
        args += [f"--bind=fd://{listener.fileno()}", "gunicorn_app:app"]
        with (
            service(args, tmp_path, server_url, name, pass_fds=[listener.fileno()]) as master,
            httpx.Client(timeout=LIMIT, trust_env=False) as http,
            ThreadPoolExecutor(4) as pool,
        ):
            results = list(pool.map(lambda _: http.get(address).raise_for_status().json(), range(20)))
            assert_serial(results, 20)
            workers = {result["pid"] for result in results}
            assert len(workers) >= 4 and master.pid not in workers
            assert {result["inherited"] for result in results} == {0}
            # Workers have exited, and the master still renews its lease.
            with pytest.raises(lh.Held), rival.lock(f"{name}/master", wait=1.2 * TTL):
                pass
    with rival.lock(f"{name}/master", wait=0):
        pass
    rival.close()


@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_celery_tasks_exclude_each_other(pool, redis_url, name, tmp_path, monkeypatch):
    for variable in ("CELERY_BROKER_URL", "CELERY_RESULT_BACKEND"):
        monkeypatch.setenv(variable, redis_url.partition("?")[0])
    args = ["celery", "--app=celery_app", "worker", "--pool", pool, "--concurrency=4", f"--queues={name}"]
    args += ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    source = """
        import os, sys
        import leasehold_lock as lh
        from celery import Celery
        folder, name, pool, worker = sys.argv[1:]
        sys.path.insert(0, folder)
        from counter import assert_serial
        from support import LIMIT

        app = Celery()

        def call(task, arguments):
            sent = [app.send_task(task, each, queue=name) for each in arguments]
            return [result.get(timeout=LIMIT) for result in sent]

        results = call("count", [()] * 20)
        assert_serial(results, 20)
        assert {result["pid"] == int(worker) for result in results} == {pool == "gevent"}, results

        results = call("once", [(7,), (7,), (8,), (7,)])
        assert [results.count(each) for each in (7, 8, lh.SKIPPED)] == [1, 1, 2], results

        assert call("spin", [()])[0] > 0
        # The destructors of Celery's results use Redis, which can fail while the interpreter exits.
        os._exit(0)
    """
    with service(args, tmp_path, redis_url, name) as worker:
        run(source, HERE, name, pool, worker.pid)


def test_celery_binds_its_task_first():
    source = """
        import leasehold_lock as lh
        from celery import Celery

        app, client = Celery(), lh.Client("memory://bound")

        @app.task(bind=True, name="job")
        @client.once_for(lambda self, number: f"job/{number}", key=lambda self, number: "done")
        def job(self, lease, number):
            return self.name, lease.name, number

        @app.task(bind=True, name="locked")
        @client.lock(lambda self, number: f"order/{number}")
        def locked(self, number):
            return self.name, client.lock("order/7").locked()

        app.conf.update(task_always_eager=True, broker_url="memory://")
        assert [job.delay(7).get(), job.delay(number=7).get()] == [("job", "job/7", 7), lh.SKIPPED]
        assert locked.delay(7).get() == ("locked", True)
    """
    run(source)


def test_eventlet_threads_exclude_each_other(redis_url, name):
    source = """
        import eventlet
        eventlet.monkey_patch()
        import sys
        import leasehold_lock as lh

        lock, tokens = lh.Client(sys.argv[1]).lock(sys.argv[2]), []

        def work(_):
            with lock as lease:
                tokens.append(lease.token)
                eventlet.sleep(0.005)
                tokens.append(lease.token)

        list(eventlet.GreenPool().imap(work, range(20)))
        assert len(set(tokens)) == 20 and tokens == sorted(tokens)
    """
    run(source, redis_url, name)
