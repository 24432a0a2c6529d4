"""The Python programs of the last release's manual still run. `full` has the real frameworks."""

import json
import re
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from support import run

FROZEN = Path(__file__).resolve().parents[2] / "dev/frozen/python.md"

FRAMEWORKS = """
import sys
from unittest.mock import MagicMock

framework = MagicMock(HTTPException=RuntimeError)
for module in "celery fastapi django django.conf django.db django.http django.shortcuts".split():
    sys.modules[module] = framework
framework.Celery().task.return_value = framework.FastAPI().post.return_value = lambda function: function
framework.transaction.non_atomic_requests = lambda function: function
framework.models.Model = type("Model", (), {"objects": MagicMock()})
framework.JsonResponse = lambda content, status=200: status
"""

USE_GUIDE = """
import asyncio

refund(7)
assert not client.lock("index").locked()
assert report() is lh.SKIPPED
assert election.leader() is None
assert [send_invoice(7), send_invoice(7)] == [None, lh.SKIPPED]
assert int(asyncio.run(ship(7))["token"]) > 0
"""

USE_SHOP = """
import json

sys.path.insert(0, sys.argv[1])
framework.settings.DATABASES = {"default": json.loads(sys.argv[2])}
from shop.views import client, credit

assert credit(None, 1) == 200
client().close()
"""


def blocks(page: str) -> list[str]:
    """The blocks under the heading that starts with `page`."""
    section = FROZEN.read_text().split(f"\n## {page}")[1].split("\n## ")[0]
    return re.findall(r"^```python\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


def test_the_frozen_guide_and_reference_run(sqlite_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LEASEHOLD_STORE", sqlite_url)
    programs = blocks("docs/guides/python") + blocks("docs/reference/python-api")
    output = run("\n".join([FRAMEWORKS, *programs, USE_GUIDE]))
    for line in ("writing b with", "web-1 leads with", "report for", "sending invoice 7", "rebuilding b"):
        assert output.count(line) == 1, output


def test_the_frozen_readme_runs(redis_url: str) -> None:
    [program] = blocks("python/README")
    assert "writing with token" in run(program.replace("redis://localhost", redis_url))


def test_the_frozen_django_view_runs(postgres_url: str, tmp_path: Path) -> None:
    (tmp_path / "shop").mkdir()
    for module in blocks("docs/guides/django"):
        (tmp_path / module.splitlines()[0].removeprefix("# ")).write_text(module)
    url = urlsplit(postgres_url)
    database = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "NAME": url.path[1:]}
    run(FRAMEWORKS + USE_SHOP, str(tmp_path), json.dumps(database))
