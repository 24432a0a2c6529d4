"""FastAPI dependencies that share one `Lock` object."""

import asyncio
from typing import Annotated

import httpx
import pytest
from fastapi import Depends, FastAPI
from support import LIMIT, is_free


@pytest.mark.parametrize("is_async", [False, True])
def test_each_request_releases_its_own_permit(memory, name, is_async):
    permits = memory.lock(name, limit=3, wait=LIMIT)
    app, arrived, leases = FastAPI(), asyncio.Queue(), {}

    def permit():
        with permits as lease:
            yield lease

    async def apermit():
        async with permits as lease:
            yield lease

    @app.get("/{number}")
    async def handle(number: int, lease: Annotated[object, Depends(apermit if is_async else permit)]):
        leases[number] = lease
        arrived.put_nowait(may_end := asyncio.Event())
        await may_end.wait()

    async def main():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app") as http:
            requests = [(asyncio.create_task(http.get(f"/{n}")), await arrived.get()) for n in range(3)]
            assert not is_free(memory, name, limit=3)
            for number in (1, 0, 2):
                request, may_end = requests[number]
                may_end.set()
                assert (await request).status_code == 200
                assert leases.pop(number).remaining == 0
                assert all(lease.remaining > 0 for lease in leases.values())

    asyncio.run(main())
