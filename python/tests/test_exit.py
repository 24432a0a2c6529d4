"""The end of the interpreter."""

from support import LIMIT, finish, hear, is_free, run, script, tell, together


def test_open_blocks_are_released_at_exit(client, url, name):
    source = """
        import sys
        import leasehold_lock as lh

        lh.Client(sys.argv[1]).lock(sys.argv[2]).__enter__()
    """
    run(source, url, name)
    assert is_free(client, name)


def test_sys_exit_releases_and_keeps_its_code(connect, redis_url, name):
    source = """
        import sys
        import leasehold_lock as lh

        with lh.Client(sys.argv[1]).lock(sys.argv[2]):
            sys.exit(7)
    """
    with script(source, redis_url, name) as process:
        assert process.wait(LIMIT) == 7
    assert is_free(connect(redis_url), name)


def test_the_lease_of_a_busy_daemon_thread_expires_instead(connect, redis_url, name):
    source = """
        import sys, threading
        import leasehold_lock as lh
        from support import TTL

        client, name = lh.Client(sys.argv[1]), sys.argv[2]
        has_entered = threading.Event()

        def work():
            with client.lock(name, ttl=2 * TTL):
                has_entered.set()
                while True:
                    pass

        client.lock(f"{name}/main").__enter__()
        threading.Thread(target=work, daemon=True).start()
        has_entered.wait()
        print("held")
        input()
    """
    rival = connect(redis_url)
    with script(source, redis_url, name) as process:
        assert hear(process) == "held"
        assert not is_free(rival, f"{name}/main")
        tell(process)
        finish(process)
    assert not is_free(rival, name)
    assert is_free(rival, f"{name}/main")
    with rival.lock(name, wait=LIMIT):
        pass


def test_exits_neither_crash_nor_hang_while_daemon_threads_lock(urls, name):
    source = """
        import asyncio, sys, threading
        import leasehold_lock as lh
        from support import is_free

        client, name = lh.Client(sys.argv[1]), sys.argv[2]
        started = threading.Semaphore(0)

        def cycle():
            while True:
                is_free(client, f"{name}/cycle")
                started.release()

        def wait():
            with client.lock(name):
                pass

        async def hold():
            async with client.lock(name) as lease:
                threading.Thread(target=wait, daemon=True).start()
                threading.Thread(target=cycle, daemon=True).start()
                await lease.await_lost()

        threading.Thread(target=asyncio.run, args=[hold()], daemon=True).start()
        started.acquire()
    """
    together(lambda url: [run(source, url, f"{name}/{n}") for n in range(3)], urls)


def test_an_unused_client_exits_without_connecting(closed_port):
    source = """
        import sys
        import leasehold_lock as lh

        client = lh.Client(sys.argv[1])
        client.lock("unused")
    """
    run(source, f"redis://127.0.0.1:{closed_port}")
