"""File descriptors, counted in fresh interpreters."""

from support import run, together


def test_descriptors_above_1024(url, name):
    source = """
        import asyncio, os, resource, sys
        import leasehold_lock as lh

        resource.setrlimit(resource.RLIMIT_NOFILE, (2048, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
        while os.open(os.devnull, os.O_RDONLY) < 1100:
            pass
        lock = lh.Client(sys.argv[1]).lock(sys.argv[2])

        async def main():
            async with lock as lease:
                assert not await lease.await_lost(0.01)

        with lock as lease:
            assert not lease.wait_lost(0.01)
        asyncio.run(main())
    """
    run(source, url, name)


def test_running_out_of_descriptors_is_an_error_that_passes(name):
    source = """
        import resource, sys
        import leasehold_lock as lh
        from support import is_free

        client, name = lh.Client("memory://full"), sys.argv[1]
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
        try:
            is_free(client, name)
        except lh.Error as error:
            print(error)
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert is_free(client, name)
    """
    assert "ulimit" in run(source, name)


def test_descriptors_do_not_accumulate(urls, name):
    source = """
        import asyncio, gc, os, sys
        import leasehold_lock as lh
        from support import LIMIT, spawn, until

        url, name = sys.argv[1:]
        client, kept = lh.Client(url), []

        def count():
            gc.collect()
            return len(os.listdir("/dev/fd"))

        def lock(client=client):
            with client.lock(name) as lease:
                kept.append(lease)

        async def alock():
            async with client.lock(name) as lease:
                kept.append(lease)

        def thread():
            spawn(lock).result(LIMIT)

        def loop():
            asyncio.run(alock())

        def closed_client():
            lock(other := lh.Client(url))
            other.close()
            kept.append(other)

        def dropped_client():
            lock(lh.Client(url))

        for use, times in [(lock, 100), (thread, 20), (loop, 20), (closed_client, 10), (dropped_client, 10)]:
            print(use.__name__, file=sys.stderr)
            use()
            # A pool may open a few more connections. A leak would add at least `times`.
            allowed = count() + 4
            for _ in range(times):
                use()
            until(lambda: count() <= allowed)
    """
    together(lambda url: run(source, url, name), urls)
