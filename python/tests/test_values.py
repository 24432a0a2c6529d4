"""Fenced values."""

import asyncio
from contextlib import suppress

import pytest
from support import force_release

import leasehold_lock as lh


def test_values_outlive_their_lease(client, connect, url, name):
    assert client.get(name, "key") is None
    with client.lock(name) as lease:
        for value in (b"", b"x" * 65536, bytes(range(256))):
            lease.put("key", value)
            assert client.get(name, "key") == value
    with pytest.raises(lh.Lost):
        lease.put("key", b"released")
    reader = connect(url)
    assert reader.get(name, "key") == bytes(range(256))
    assert reader.get(name, "other") is None
    assert reader.get(f"{name}/other", "key") is None


def test_values_async(client, name):
    async def main():
        assert await client.aget(name, "key") is None
        async with client.lock(name) as lease:
            await lease.aput("key", b"value")
        with pytest.raises(lh.Lost):
            await lease.aput("key", b"released")
        assert await client.aget(name, "key") == b"value"

    asyncio.run(main())


def test_a_stale_holder_cannot_write(cli, client, connect, url, name):
    # With this TTL, no renewal tells the first holder of its loss.
    with suppress(lh.Lost), client.lock(name, ttl=600) as stale:
        force_release(cli, url, stale)
        with connect(url).lock(name, wait=0) as later:
            later.put("key", b"later")
        stale.put("key", b"stale")
        stale = None
    assert stale is not None, "the write did not raise"
    assert client.get(name, "key") == b"later"


@pytest.mark.parametrize(
    "key", ["steps", "step/1", "leasehold/periods", "", pytest.param("k" * 513, id="long"), None, b"key"]
)
def test_a_reserved_or_wrong_key(memory, name, key):
    with memory.lock(name) as lease, pytest.raises(lh.ConfigError, match="key"):
        lease.put(key, b"value")


@pytest.mark.parametrize("value", ["text", None, 7, pytest.param(b"x" * 65537, id="long")])
def test_a_wrong_value(memory, name, value):
    with memory.lock(name) as lease, pytest.raises(lh.ConfigError, match="value"):
        lease.put("key", value)
    assert memory.get(name, "key") is None


@pytest.mark.parametrize("options", [{"shared": True}, {"limit": 2}], ids=str)
def test_only_an_exclusive_holder_writes(memory, name, options):
    with memory.lock(name, **options) as lease, pytest.raises(lh.ConfigError, match="exclusive"):
        lease.put("key", b"value")
