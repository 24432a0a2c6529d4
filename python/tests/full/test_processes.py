"""Child processes of a parent that holds or acquires locks."""

import multiprocessing
from pathlib import Path

import pytest
from support import TTL, hear, run, script, tell

import leasehold_lock as lh


@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
def test_multiprocessing_children_use_the_parents_client(method, server_url, name):
    source = """
        import multiprocessing, sys
        url, name, method, folder = sys.argv[1:]
        sys.path.insert(0, folder)
        import leasehold_lock as lh
        from counter import assert_serial, increment, send_increments
        from support import LIMIT

        client, context = lh.Client(url), multiprocessing.get_context(method)
        queue = context.Queue()
        with client.lock(name + "/parent") as lease:
            args = client, name, 5, queue
            children = [context.Process(target=send_increments, args=args) for _ in range(3)]
            for child in children:
                child.start()
            results = [increment(client, name)] + [queue.get(timeout=LIMIT) for _ in range(15)]
            for child in children:
                child.join()
                assert child.exitcode == 0
            lease.put("alive", b"yes")
        assert_serial(results, 16)
    """
    run(source, server_url, name, method, Path(__file__).resolve().parent)


@pytest.mark.timeout(100)
def test_forks_beside_the_first_requests_of_a_process(redis_url, name):
    source = """
        import sys, threading, time
        import leasehold_lock as lh
        from support import fork

        url, name = sys.argv[1:]

        def lock(number):
            with lh.Client(url).lock(f"{name}/{number}"):
                pass

        first = threading.Thread(target=lock, args=["parent"])
        first.start()
        joins = []
        while first.is_alive() and len(joins) < 50:
            joins.append(fork(lambda: lock(len(joins))))
            # The thread needs the GIL to get on.
            time.sleep(0.001)
        for join in joins:
            join()
        first.join()
    """
    # A process initialises its statics only once.
    for _ in range(40):
        run(source, redis_url, name)


@pytest.mark.timeout(100)
def test_a_thousand_forks_beside_acquiring_threads(redis_url, name):
    source = """
        import asyncio, sys, threading
        from collections import deque
        from concurrent.futures import ThreadPoolExecutor
        import leasehold_lock as lh
        from support import fork

        url, name = sys.argv[1:]
        client, stop = lh.Client(url), threading.Event()

        def contend():
            with client.lock(name):
                pass

        def connect():
            own = lh.Client(url)
            with own.lock(name + "/connect"):
                pass
            own.close()

        async def in_a_loop():
            async with client.lock(name):
                pass

        def repeat(work):
            rounds = 0
            while not stop.is_set():
                work()
                rounds += 1
            return rounds

        def child(number):
            own = client if number % 2 else lh.Client(url)
            with own.lock(name if number % 25 == 0 else f"{name}/{number}") as lease:
                lease.check()

        works = [contend, connect, lambda: asyncio.run(in_a_loop())]
        with ThreadPoolExecutor(len(works)) as pool:
            threads, joins = [pool.submit(repeat, work) for work in works], deque()
            try:
                for number in range(1000):
                    joins.append(fork(lambda: child(number)))
                    if len(joins) == 8:
                        joins.popleft()()
                for join in joins:
                    join()
            finally:
                stop.set()
        rounds = [thread.result() for thread in threads]
        assert min(rounds) >= 10, rounds
    """
    with script(source, redis_url, name) as process:
        _, errors = process.communicate(timeout=90)
    assert process.returncode == 0 and "Traceback" not in errors and "panicked" not in errors, errors


def test_a_living_child_does_not_keep_its_killed_parents_lease(server_url, name):
    source = """
        import sys
        import leasehold_lock as lh
        from support import TTL, fork

        url, name = sys.argv[1:]
        client = lh.Client(url)

        def child():
            # Its own lease keeps a watchdog running in this process.
            with client.lock(name + "/child", ttl=TTL):
                print(inherited.token)
                input()
            with client.lock(name, wait=0) as lease:
                print(lease.token)

        with client.lock(name, ttl=TTL) as inherited:
            fork(child)()
    """
    rival = lh.Client(server_url)
    with script(source, server_url, name) as parent:
        first = int(hear(parent))
        with pytest.raises(lh.Held), rival.lock(name, wait=0):
            pass
        parent.kill()
        parent.wait()
        with rival.lock(name, wait=3 * TTL) as lease:
            second = lease.token
        tell(parent)
        assert first < second < int(hear(parent))
        assert parent.stdout.read() == "", "the child has ended"
    rival.close()
