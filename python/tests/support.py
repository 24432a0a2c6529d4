"""Processes, polling and network faults. Scripts can import this module too."""

import json
import os
import queue
import select
import signal
import socket
import subprocess
import sys
import textwrap
import threading
import time
import traceback
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

import leasehold_lock as lh

# In seconds. Only a failing test waits this long.
LIMIT = 20
# For a lease that has to end soon, but must survive a loaded machine until then.
TTL = 1.5
# A `max_hold` or a wait that is meant to run out.
SOON = 0.2


@contextmanager
def script(source, *args):
    """Runs `source` in a fresh interpreter with `args` in `sys.argv[1:]`. Yields its Popen, then kills it."""
    path = [os.path.dirname(os.path.abspath(__file__)), *filter(None, [os.environ.get("PYTHONPATH")])]
    process = subprocess.Popen(
        [sys.executable, "-u", "-c", textwrap.dedent(source), *map(str, args)],
        env=os.environ | {"PYTHONPATH": os.pathsep.join(path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        yield process
    finally:
        process.kill()
        process.wait()
        if not process.stderr.closed:
            # pytest shows it after a failure. A forked child may keep the pipe open.
            os.set_blocking(process.stderr.fileno(), False)
            sys.stderr.write((process.stderr.buffer.read() or b"").decode(errors="replace"))
        for pipe in (process.stdin, process.stdout, process.stderr):
            with suppress(BrokenPipeError):
                pipe.close()


def hear(process):
    """The next line that a script prints."""
    line = process.stdout.readline()
    assert line, f"the script ended with {process.wait(LIMIT)}"
    return line.rstrip("\n")


def tell(process, line=""):
    """Answers a script's `input()`."""
    print(line, file=process.stdin, flush=True)


def await_line():
    """`input()` for a script that gets a signal. Python misses one that comes just before its read."""
    while not select.select([sys.stdin], [], [], 0.1)[0]:
        pass
    return input()


def finish(process):
    """Waits for a script to succeed without a crash in any thread or exit handler."""
    output, errors = process.communicate(timeout=2 * LIMIT)
    assert process.returncode == 0 and "Traceback" not in errors and "panicked" not in errors, errors
    return output


def run(source, *args):
    """Runs a script that must succeed, and returns its output."""
    with script(source, *args) as process:
        return finish(process)


def fork(work):
    """Calls `work` in a forked child, and returns a function that waits for its success. For scripts only."""
    if (pid := os.fork()) == 0:
        # `script` kills only the parent.
        signal.alarm(LIMIT)
        try:
            work()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)

    def join():
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        assert code == 0, f"the child ended with {code}; -14 means that it hung"

    return join


def until(predicate, limit=LIMIT):
    """Polls `predicate`, and returns its first true result."""
    deadline = time.monotonic() + limit
    while not (result := predicate()):
        assert time.monotonic() < deadline, f"still false after {limit} s"
        time.sleep(0.02)
    return result


def spawn(work, *args):
    """Calls `work` in a new thread, which cannot keep a failed run from exiting. Returns a Future."""
    future = Future()

    def call():
        try:
            future.set_result(work(*args))
        except BaseException as error:
            future.set_exception(error)

    _start(call)
    return future


def together(work, items):
    """Calls `work` for all items at once, and returns the results."""
    futures = [spawn(work, item) for item in items]
    for future in futures:
        future.exception(2 * LIMIT)
    return [future.result() for future in futures]


def is_free(client, name, **options):
    """Whether one try gets the lock. The default TTL exceeds LIMIT, so `until` never sees it expire."""
    try:
        with client.lock(name, wait=0, **options):
            return True
    except lh.Held:
        return False


def inspected(cli, url, name):
    done = cli("inspect", "--store", url, "--json", name)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def force_release(cli, url, lease):
    options = ("--token", lease.token, "--keep-for", "0", "--reason", "a test")
    done = cli("force-release", "--store", url, *options, lease.name)
    assert done.returncode == 0, done.stderr


def with_params(url, params):
    return url + ("&" if "?" in url else "?") + params


class Proxy:
    """A TCP proxy for a store: `with Proxy(url) as proxy: Client(proxy.url)`. It needs this process's GIL.

    `latency` delays each response by that many seconds, and can be changed at any time. Responses are held
    back while the event `responding` is cleared.
    """

    def __init__(self, url, latency=0.0):
        self.latency = latency
        self.responding = threading.Event()
        self.responding.set()
        parts = urlsplit(url)
        self._target = parts.hostname, parts.port
        self._listener = socket.create_server(("127.0.0.1", 0))
        login, at, _ = parts.netloc.rpartition("@")
        self.url = url.replace(parts.netloc, f"{login}{at}127.0.0.1:{self._listener.getsockname()[1]}", 1)
        self._guard = threading.Lock()
        self._is_cut = self._is_closed = False
        self._sockets = set()
        self._links = []
        self._acceptor = _start(self._accept)

    def cut(self):
        """Ends all connections, and each new one until `restore`."""
        with self._guard:
            self._is_cut = True
            _shut_down(*self._sockets)

    def restore(self):
        self._is_cut = False

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.cut()
        with socket.socket() as waker:
            self._is_closed = True
            waker.connect_ex(self._listener.getsockname())
            self._acceptor.join()
        self._listener.close()
        for link in self._links:
            link.join()

    def _accept(self):
        while not self._is_closed:
            with suppress(ConnectionError):
                self._links.append(_start(self._link, self._listener.accept()[0]))

    def _link(self, client):
        if self._is_cut:
            return client.close()
        with suppress(OSError), client, socket.create_connection(self._target) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self._guard:
                if self._is_cut:
                    return
                self._sockets |= {client, server}
            responses = queue.SimpleQueue()
            threads = _start(self._read, server, responses), _start(self._deliver, responses, client)
            with suppress(OSError):
                while data := client.recv(65536):
                    server.sendall(data)
            _shut_down(client, server)
            for thread in threads:
                thread.join()
            with self._guard:
                self._sockets -= {client, server}

    def _read(self, server, responses):
        with suppress(OSError):
            while data := server.recv(65536):
                responses.put((time.monotonic() + self.latency, data))
        responses.put(None)

    def _deliver(self, responses, client):
        with suppress(OSError):
            for due, data in iter(responses.get, None):
                time.sleep(max(0, due - time.monotonic()))
                self.responding.wait()
                client.sendall(data)
        _shut_down(client)


def _start(work, *args):
    thread = threading.Thread(target=work, args=args, daemon=True)
    thread.start()
    return thread


def _shut_down(*sockets):
    for end in sockets:
        with suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)
