"""Python, Rust and CLI holders of one name, under kills and freezes.

Each appends `WRITER TOKEN` to one file every 20 ms while it holds the lock, until its input ends.
"""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from itertools import groupby, pairwise

import pytest
from support import LIMIT, TTL, until

KINDS = ["python", "rust", "cli"]
PAUSE = 0.02
LOST = 76

PYTHON_HOLDER = f"""
import os, select, sys
import leasehold_lock as lh
try:
    with lh.Client(sys.argv[1]).lock(sys.argv[2], ttl={TTL}) as lease:
        while not select.select([0], [], [], {PAUSE})[0]:
            lease.check()
            os.write(1, b"python %d\\n" % lease.token)
except lh.Lost:
    sys.exit({LOST})
"""

# It never checks: leasehold has to stop it.
CLI_JOB = f"""
import os, select
while not select.select([0], [], [], {PAUSE})[0]:
    os.write(1, b"cli %s\\n" % os.environb[b"LEASEHOLD_TOKEN"])
"""


def program(variable):
    if not os.environ.get(variable):
        pytest.fail(f"{variable} is not set: run `cargo xtask test --full`", pytrace=False)
    return os.path.abspath(os.environ[variable])


@contextmanager
def holder(kind, url, name, resource):
    environment = os.environ
    if kind == "python":
        args = [sys.executable, "-c", PYTHON_HOLDER, url, name]
    elif kind == "rust":
        args = [program("LEASEHOLD_TEST_RUST_HOLDER"), url, name, str(TTL)]
    else:
        args = [
            program("LEASEHOLD_TEST_CLI"),
            "run",
            f"--ttl={TTL}",
            name,
            "--",
            sys.executable,
            "-c",
            CLI_JOB,
        ]
        environment = {"HOME": str(resource.parent), "PATH": os.defpath, "LEASEHOLD_STORE": url}
    options = {"cwd": resource.parent, "env": environment, "start_new_session": True}
    with (
        resource.open("ab") as output,
        subprocess.Popen(args, stdin=subprocess.PIPE, stdout=output, **options) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def writes(resource):
    """The kind of holder and the token of each write, in the order of arrival."""
    lines = [line.split() for line in resource.read_text().split("\n")[:-1]]
    # The Rust example prints its process ID.
    return [("rust" if writer.isdigit() else writer, int(token)) for writer, token in lines]


def fence(arrived):
    """Splits writes into those that a fenced resource accepts and rejects."""
    accepted, rejected = [], []
    for kind, token in arrived:
        (rejected if accepted and token < accepted[-1][1] else accepted).append((kind, token))
    return accepted, rejected


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
@pytest.mark.parametrize("victim", KINDS)
def test_holders_take_turns(victim, fault, server_url, name, tmp_path):
    resource = tmp_path / "resource"

    def await_writes(kinds, count):
        """Returns the first of `kinds` that has written so often."""

        def busy():
            writers = [kind for kind, _ in writes(resource)]
            return [kind for kind in kinds if writers.count(kind) >= count]

        return until(busy)[0]

    with ExitStack() as stack:
        first = stack.enter_context(holder(victim, server_url, name, resource))
        await_writes([victim], 1)
        others = [kind for kind in KINDS if kind != victim]
        rivals = {kind: stack.enter_context(holder(kind, server_url, name, resource)) for kind in others}
        # More than a TTL, so only renewals keep the rivals out.
        await_writes([victim], 1.1 * TTL / PAUSE)
        assert {kind for kind, _ in writes(resource)} == {victim}

        first.send_signal(fault)
        while rivals:
            successor = rivals.pop(await_writes(rivals, 5))
            first.send_signal(signal.SIGCONT)
            assert first.wait(LIMIT) == (LOST if fault == signal.SIGSTOP else -signal.SIGKILL)
            successor.stdin.close()
            assert successor.wait(LIMIT) == 0

    accepted, rejected = fence(writes(resource))
    turns = [turn for turn, _ in groupby(accepted)]
    assert sorted(kind for kind, _ in turns) == sorted(KINDS), "each holder has one unbroken turn"
    assert all(earlier < later for (_, earlier), (_, later) in pairwise(turns))
    # Only a freeze between a holder's check and its write lets that one write arrive late.
    may_be_late = fault == signal.SIGSTOP and victim != "cli"
    assert rejected == [] or (may_be_late and rejected == turns[:1])
