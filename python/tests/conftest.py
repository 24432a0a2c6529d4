"""Fixtures. `cargo xtask test python` starts the servers, and names them in the environment."""

import os
import socket
import subprocess
import uuid

import pytest

import leasehold_lock as lh

pytest.register_assert_rewrite("support")


def _required(variable):
    if value := os.environ.get(variable):
        return value
    pytest.fail(f"{variable} is not set: run `cargo xtask test python`", pytrace=False)


@pytest.fixture(scope="session")
def redis_url():
    return _required("LEASEHOLD_TEST_REDIS_URL")


@pytest.fixture(scope="session")
def postgres_url():
    return _required("LEASEHOLD_TEST_POSTGRES_URL")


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
def urls(redis_url, postgres_url, sqlite_url):
    """For a slow test, which runs on all stores at once."""
    return [redis_url, postgres_url, sqlite_url]


@pytest.fixture
def closed_port():
    """A loopback port that refuses connections, and that nobody else can take."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


@pytest.fixture
def connect():
    """`connect(url)` makes a client that is closed after the test."""
    clients = []

    def make(url):
        clients.append(client := lh.Client(url))
        return client

    yield make
    for client in clients:
        client.close()


@pytest.fixture
def client(connect, url):
    return connect(url)


@pytest.fixture
def memory(connect, name):
    """A client for behaviour that no store affects. It has no latency, so limits can be very short."""
    return connect(f"memory://{name}")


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
