"""Signals that raise no exception through the package still end its waits for an outage."""

import signal

import pytest
from support import LIMIT, Proxy, hear, script, tell


@pytest.mark.parametrize("call", ["job()", "spawn(job).result()"])
def test_a_handler_that_only_sets_a_flag_ends_the_wait_for_a_record(redis_url, name, call):
    source = f"""
        import signal, sys
        import leasehold_lock as lh
        from support import spawn

        seen = []
        signal.signal(signal.SIGTERM, lambda number, _: seen.append(number))

        @lh.Client(sys.argv[1]).once_for(sys.argv[2], key=lambda: "key")
        def job(lease):
            print("held")
            input()

        try:
            {call}
        except lh.Unavailable as error:
            print(seen, error)
    """
    with Proxy(redis_url) as proxy, script(source, proxy.url, name) as process:
        assert hear(process) == "held"
        proxy.cut()
        process.terminate()
        tell(process)
        assert process.wait(LIMIT) == 0
        assert hear(process).startswith("[15] a signal ended the wait")


def test_ctrl_c_that_is_caught_inside_a_block_shortens_the_exit(redis_url, name):
    source = """
        import signal, sys, time
        import leasehold_lock as lh

        signal.signal(signal.SIGINT, signal.default_int_handler)
        with lh.Client(sys.argv[1]).lock(sys.argv[2], ttl=600):
            assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
            try:
                print("held")
                while True:
                    time.sleep(0.1)
            except KeyboardInterrupt:
                pass
    """
    with Proxy(redis_url) as proxy, script(source, proxy.url, name) as process:
        assert hear(process) == "held"
        proxy.cut()
        process.send_signal(signal.SIGINT)
        assert process.wait(LIMIT) == 0
        assert "exiting without the release of" in process.stderr.read()
