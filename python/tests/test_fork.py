"""`os.fork`, always in a fresh interpreter."""

from support import LIMIT, finish, hear, inspected, run, script, tell, together, with_params


def test_new_and_inherited_clients_acquire_renew_and_release(redis_url, postgres_url, name):
    source = """
        import sys
        import leasehold_lock as lh
        from support import TTL, fork, is_free

        url, name = sys.argv[1:]
        inherited = lh.Client(url)
        made_before = inherited.lock(f"{name}/inherited", ttl=TTL)

        def child():
            new = lh.Client(url)
            assert not is_free(new, name) and not is_free(inherited, name)
            with new.lock(f"{name}/new", ttl=TTL) as first, made_before as second:
                assert not first.wait_lost(1.2 * TTL)
                second.check()

        with inherited.lock(name, ttl=TTL) as lease:
            fork(child)()
            lease.check()
        assert is_free(inherited, f"{name}/new") and is_free(inherited, f"{name}/inherited")
    """
    together(lambda url: run(source, url, name), [redis_url, postgres_url])


def test_asyncio_and_timeouts_work_in_a_child_and_a_grandchild(redis_url, name):
    source = """
        import asyncio, sys
        import leasehold_lock as lh
        from support import SOON, fork

        client, name = lh.Client(sys.argv[1]), sys.argv[2]

        async def use():
            async with client.lock(f"{name}/own") as lease:
                assert not await lease.await_lost(0.01)

        def descend(generations):
            asyncio.run(use())
            try:
                with client.lock(name, wait=SOON):
                    raise AssertionError("the first process holds it")
            except lh.Held:
                pass
            if generations:
                fork(lambda: descend(generations - 1))()

        asyncio.run(use())
        with client.lock(name):
            fork(lambda: descend(1))()
    """
    run(source, redis_url, name)


def test_an_inherited_lease_is_lost_in_the_child_and_kept_by_the_parent(url, name):
    source = """
        import asyncio, gc, os, signal, sys
        import leasehold_lock as lh
        from support import LIMIT, is_free

        url, name = sys.argv[1:]
        client = lh.Client(url)
        with client.lock(name) as lease:
            if pid := os.fork():
                assert os.waitpid(pid, 0)[1] == 0
                lease.check()
                assert not is_free(lh.Client(url), name)
            else:
                signal.alarm(LIMIT)
                for use in (lease.check, lambda: lease.put("key", b"value")):
                    try:
                        use()
                    except lh.Lost as error:
                        assert "fork" in str(error)
                    else:
                        raise AssertionError("the lease looks valid")
                assert lease.remaining == 0 and name in repr(lease)
                assert lease.wait_lost() and asyncio.run(lease.await_lost())
                lease.report_progress()
        if pid:
            assert is_free(client, name) and client.get(name, "key") is None
        else:
            client.close()
            del client, lease, use
            gc.collect()
        print("parent" if pid else "child")
    """
    assert run(source, url, name).split() == ["child", "parent"]


def test_a_child_that_exits_inside_the_block_releases_nothing(redis_url, name):
    source = """
        import os, signal, sys
        import leasehold_lock as lh
        from support import LIMIT, is_free

        url, name = sys.argv[1:]
        lock = lh.Client(url).lock(name)
        lock.__enter__()
        if os.fork() == 0:
            signal.alarm(LIMIT)
            sys.exit()
        assert os.wait()[1] == 0
        assert not is_free(lh.Client(url), name)
        lock.__exit__(None, None, None)
    """
    run(source, redis_url, name)


def test_a_child_does_not_renew_for_its_killed_parent(connect, redis_url, name):
    source = """
        import sys
        import leasehold_lock as lh
        from support import TTL, fork

        def child():
            print("held")
            print(input())

        with lh.Client(sys.argv[1]).lock(sys.argv[2], ttl=TTL):
            fork(child)()
    """
    with script(source, redis_url, name) as parent:
        assert hear(parent) == "held"
        parent.kill()
        with connect(redis_url).lock(name, wait=LIMIT):
            tell(parent, "alive")
            assert hear(parent) == "alive"


def test_inspect_shows_the_pid_of_the_child(cli, server_url, name):
    source = """
        import os, sys
        import leasehold_lock as lh
        from support import fork, is_free

        url, name = sys.argv[1:]
        inherited = lh.Client(url)
        assert is_free(inherited, name)

        def child():
            with lh.Client(url).lock(f"{name}/new"), inherited.lock(f"{name}/inherited"):
                print(os.getpid())
                input()

        fork(child)()
    """
    with script(source, server_url, name) as parent:
        pid = hear(parent)
        for kind in ("new", "inherited"):
            [holder] = inspected(cli, server_url, f"{name}/{kind}")["holders"]
            assert holder["meta"]["pid"] == pid != str(parent.pid)
        tell(parent)
        finish(parent)


REFUSED = """
    import sys
    import leasehold_lock as lh
    from support import fork, is_free

    url, name = sys.argv[1:]
    inherited = lh.Client(url)

    def child():
        for client in (inherited, lh.Client(url)):
            try:
                is_free(client, name)
            except lh.ConfigError as error:
                assert "fork" in str(error).replace(url.partition("://")[2], ""), error
            else:
                raise AssertionError("the store was accepted")

    with inherited.lock(name) as lease:
        fork(child)()
        lease.check()
"""


def test_an_open_sqlite_file_is_refused(sqlite_url, name):
    run(REFUSED, sqlite_url, name)


def test_a_used_memory_store_is_refused(name):
    run(REFUSED, "memory://parent", name)


def test_advisory_mode_is_refused(postgres_url, name):
    run(REFUSED, with_params(postgres_url, "mode=advisory"), name)


def test_sqlite_works_before_the_first_use_and_after_close(sqlite_url, name):
    source = """
        import sys
        import leasehold_lock as lh
        from support import fork

        client, name = lh.Client(sys.argv[1]), sys.argv[2]

        def use():
            with client.lock(name, wait=0) as lease:
                print(lease.token)
            return lease

        fork(use)()
        leftover = use()
        client.close()
        fork(use)()
        use()
    """
    tokens = [int(line) for line in run(source, sqlite_url, name).split()]
    assert len(set(tokens)) == 4 and tokens == sorted(tokens)
