"""The stores that the other tests do not start. The full tier runs this once for each."""

import os
from contextlib import closing

import anyio
import pytest
from support import is_free, run

import leasehold_lock as lh


@pytest.fixture
def url():
    return os.environ["LEASEHOLD_TEST_STORE_URL"]


def test_a_forked_child_works_or_is_refused_at_once(url, name):
    source = """
        import sys
        import leasehold_lock as lh
        from support import fork, is_free

        url, name = sys.argv[1:]
        inherited = lh.Client(url)

        def child():
            for client in (inherited, lh.Client(url)):
                try:
                    print(is_free(client, name), is_free(client, f"{name}/own"))
                except lh.ConfigError as error:
                    print("fork" in str(error) and "refused")

        fork(child)()
        with inherited.lock(name):
            fork(child)()
        inherited.close()
        fork(child)()
    """
    after_use = ["refused"] * 4 if url.startswith("zk:") else ["False True"] * 2 + ["True True"] * 2
    assert run(source, url, name).splitlines() == ["True True"] * 2 + after_use


@pytest.mark.parametrize("is_same_client", [True, False])
def test_the_name_is_free_after_an_anyio_cancellation(client, url, name, is_same_client):
    async def main():
        for _ in range(30):
            with anyio.CancelScope() as scope:
                async with client.lock(name):
                    scope.cancel()
                    await anyio.sleep_forever()
            assert is_free(client if is_same_client else rival, name)

    with closing(lh.Client(url)) as rival:
        anyio.run(main)
