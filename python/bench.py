"""Compares leasehold-lock with redis-py's `Lock`, both with their defaults. Needs a release build and Linux.

The libraries take turns, and a ratio is the median of the rounds' ratios.
"""

import argparse
import asyncio
import gc
import multiprocessing
import os
import statistics
import sys
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from functools import partial
from multiprocessing.queues import Queue
from multiprocessing.synchronize import Barrier
from pathlib import Path
from typing import NamedTuple

import redis
import redis.asyncio

import leasehold_lock as lh

WARM_UP = 50
PROCESSES = 16
TASKS = 16
# The allocator's own variation. A leak of 25 bytes per lock exceeds it.
RSS_SLACK_MIB = 2


class Row(NamedTuple):
    measurement: str
    value: float
    baseline: float
    ratio: float
    target: str
    is_met: bool


def new_name() -> str:
    return f"bench-{uuid.uuid4().hex}"


def connect(url: str, is_ours: bool) -> lh.Client | redis.Redis:
    return lh.Client(url) if is_ours else redis.Redis.from_url(url)


def compare(measure: Callable[[bool], float], rounds: int) -> tuple[float, float, float]:
    """The medians of leasehold's results, of redis-py's, and of their ratios."""
    pairs = []
    for index in range(rounds):
        results = {is_ours: measure(is_ours) for is_ours in (index % 2 == 0, index % 2 == 1)}
        pairs.append((results[True], results[False], results[True] / results[False]))
    ours, theirs, ratio = map(statistics.median, zip(*pairs, strict=True))
    return ours, theirs, ratio


def sync_rate(url: str, is_ours: bool, seconds: float = 0.4) -> float:
    name, count = new_name(), 0
    with closing(connect(url, is_ours)) as client:
        for _ in range(WARM_UP):
            with client.lock(name):
                pass
        start = time.perf_counter()
        while (elapsed := time.perf_counter() - start) < seconds:
            with client.lock(name):
                count += 1
    return count / elapsed


async def async_rate(url: str, is_ours: bool, seconds: float = 0.4) -> float:
    name, count = new_name(), 0
    client = lh.Client(url) if is_ours else redis.asyncio.Redis.from_url(url)
    for _ in range(WARM_UP):
        async with client.lock(name):
            pass
    start = time.perf_counter()
    while (elapsed := time.perf_counter() - start) < seconds:
        async with client.lock(name):
            count += 1
    if isinstance(client, lh.Client):
        client.close()
    else:
        await client.aclose()
    return count / elapsed


def contend(url: str, is_ours: bool, name: str, ready: Barrier, results: Queue[list[float]]) -> None:
    client, waits = connect(url, is_ours), []
    with client.lock(new_name()):
        pass
    ready.wait(30)
    end = time.perf_counter() + 2.5
    # A wait that is under way at the end still counts.
    while (asked := time.perf_counter()) < end:
        with client.lock(name):
            waits.append(time.perf_counter() - asked)
            time.sleep(0.001)
    results.put(waits)


def p99_wait_ms(url: str, is_ours: bool) -> float:
    context = multiprocessing.get_context("fork")
    results: Queue[list[float]] = context.Queue()
    args = url, is_ours, new_name(), context.Barrier(PROCESSES), results
    processes = [context.Process(target=contend, args=args, daemon=True) for _ in range(PROCESSES)]
    for process in processes:
        process.start()
    waits = [wait for _ in processes for wait in results.get(timeout=30)]
    for process in processes:
        process.join()
    return statistics.quantiles(waits, n=100, method="inclusive")[98] * 1000


def footprints(url: str) -> list[tuple[float, int]]:
    """Resident MiB and descriptors after each 10,000 locks on 1,000 names, a fifth without asyncio."""
    client, prefix = lh.Client(url), new_name()
    names = [f"{prefix}/{index}" for index in range(1000)]

    async def lock_each(share: list[str]) -> None:
        for name in share:
            async with client.lock(name):
                pass

    async def batch() -> tuple[float, int]:
        for name in names * 2:
            with client.lock(name):
                pass
        await asyncio.gather(*(lock_each(names[task::TASKS] * 8) for task in range(TASKS)))
        gc.collect()
        pages = int(Path("/proc/self/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE") / 2**20, len(os.listdir("/proc/self/fd"))

    async def batches() -> list[tuple[float, int]]:
        return [await batch() for _ in range(10)]

    return asyncio.run(batches())


def rate_rows(kind: str, measure: Callable[[bool], float]) -> list[Row]:
    ours, theirs, ratio = compare(measure, 7)
    return [Row(f"Uncontended, {kind}: locks per second", ours, theirs, ratio, "at least 1.0", ratio >= 1)]


def contended_rows(url: str) -> list[Row]:
    ours, theirs, ratio = compare(partial(p99_wait_ms, url), 3)
    title = f"{PROCESSES} processes on one name: 99th percentile of waits, ms"
    return [Row(title, ours, theirs, ratio, "at most 0.2", ratio <= 0.2)]


def memory_rows(url: str) -> list[Row]:
    # In a fresh process, where memory that other measurements have freed cannot hide a leak.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        (early_rss, early_fds), *_, (rss, fds) = pool.submit(footprints, url).result()
    when, slack = "after 100,000 locks", f"at most {RSS_SLACK_MIB} MiB more"
    return [
        Row(f"RSS {when}, MiB", rss, early_rss, rss / early_rss, slack, rss <= early_rss + RSS_SLACK_MIB),
        Row(f"Descriptors {when}", fds, early_fds, fds / early_fds, "no more", fds <= early_fds),
    ]


MEASUREMENTS: dict[str, Callable[[str], list[Row]]] = {
    "sync": lambda url: rate_rows("synchronous", partial(sync_rate, url)),
    "asyncio": lambda url: rate_rows("asyncio", lambda is_ours: asyncio.run(async_rate(url, is_ours))),
    "contended": contended_rows,
    "memory": memory_rows,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", metavar="REDIS_URL", help="a Redis server for scratch data")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a target is missed")
    parser.add_argument("--only", choices=MEASUREMENTS, help="run one measurement")
    args = parser.parse_args()

    print(
        "| Measurement | leasehold | Baseline | Ratio | Target | Met |\n|---|---|---|---|---|---|", flush=True
    )
    are_met = True
    for selected in [args.only] if args.only else MEASUREMENTS:
        for row in MEASUREMENTS[selected](args.url):
            figures = (f"{figure:,.1f}".removesuffix(".0") for figure in (row.value, row.baseline))
            cells = row.measurement, *figures, f"{row.ratio:.2f}", row.target, "yes" if row.is_met else "no"
            print(f"| {' | '.join(cells)} |", flush=True)
            are_met &= row.is_met
    print(f"\nBaseline: redis-py {redis.__version__}; for RSS and descriptors, leasehold after 10,000 locks.")
    return 1 if args.check and not are_met else 0


if __name__ == "__main__":
    sys.exit(main())
