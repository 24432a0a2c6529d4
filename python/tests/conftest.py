"""Fixtures. `cargo xtask test python` starts the servers, and names them in the environment."""

import os
import subprocess
import uuid

import pytest

pytest.register_assert_rewrite("support")


def _required(variable):
    if value := os.environ.get(variable):
        return value
    pytest.fail(f"{variable} is not set: run `cargo xtask test python`", pytrace=False)


@pytest.fixture(scope="session")
def redis_url():
    return _required("LEASEHOLD_TEST_REDIS")


@pytest.fixture(scope="session")
def postgres_url():
    return _required("LEASEHOLD_TEST_POSTGRES")


@pytest.fixture
def sqlite_url(tmp_path):
    return f"sqlite://{tmp_path}/leases.db"


@pytest.fixture(params=["redis", "postgres", "sqlite"])
def url(request):
    return request.getfixturevalue(f"{request.param}_url")


@pytest.fixture(params=["redis", "postgres"])
def server_url(request):
    return request.getfixturevalue(f"{request.param}_url")


@pytest.fixture
def name():
    """A lease name that no other test uses."""
    return f"test-{uuid.uuid4().hex}"


@pytest.fixture
def cli(tmp_path_factory):
    """`cli(*args, **keywords of subprocess.run)` runs `leasehold` without this user's configuration."""
    program = os.path.abspath(_required("LEASEHOLD_TEST_CLI"))
    home = tmp_path_factory.mktemp("home")
    environment = {"HOME": str(home), "PATH": os.environ.get("PATH", os.defpath)}

    def run(*args, **options):
        defaults = {"cwd": home, "env": environment, "capture_output": True, "text": True, "timeout": 30}
        if "input" not in options:
            defaults["stdin"] = subprocess.DEVNULL
        return subprocess.run([program, *map(str, args)], **(defaults | options))

    return run
