"""asyncio, above all cancellation at any moment."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import pytest

import difato
from difato import Async, Space


def with_async_space(test: Callable[[Space[Async]], Awaitable[None]]) -> Callable[[Space], None]:
    async def main(name: str) -> None:
        async with difato.aio.connect() as cluster:
            await test(cluster.space(name))

    return lambda space: asyncio.run(main(space.name))


async def cancel_at_random(work: Callable[[], Coroutine[Any, Any, None]], times: int) -> None:
    """The delay adapts to the machine, so that many cancellations come close to the result."""
    dice, delay = random.Random(1), 0.001
    for _ in range(times):
        task = asyncio.create_task(work())
        await asyncio.wait([task], timeout=dice.uniform(0, delay))
        delay = min(0.05, delay * (1.2 if task.cancel() else 0.6))
        await asyncio.wait([task])
        if not task.cancelled():
            task.result()


@with_async_space
async def test_cancellation_leaks_no_lock(space: Space[Async]) -> None:
    async def work() -> None:
        async with space.lock("l", ttl=600):
            await asyncio.sleep(0)

    await asyncio.gather(*(cancel_at_random(work, 40) for _ in range(3)))
    await work()


@with_async_space
async def test_cancellation_loses_no_job_and_no_event(space: Space[Async]) -> None:
    jobs, watch = space.queue("job"), await space.watch(difato.prefix("job/"))
    keys: list[str] = []
    taken: list[str] = []
    seen: list[str] = []

    async def fill() -> None:
        keys.extend([await jobs.put("") for _ in range(60)])

    async def read() -> None:
        seen.append((await watch.next()).key)

    async def take() -> None:
        taken.append((await jobs.take()).key)

    await asyncio.gather(fill(), cancel_at_random(read, 60))
    await cancel_at_random(take, 60)
    for results, step in (seen, read), (taken, take):
        while len(results) < len(keys):
            await step()
    assert seen == keys and sorted(taken) == sorted(keys) and await jobs.size() == 0


@with_async_space
async def test_a_cancelled_worker_returns_its_job(space: Space[Async]) -> None:
    jobs, finished = space.queue("job"), set()
    keys = {await jobs.put("") for _ in range(30)}

    async def work() -> None:
        async with jobs.claim(ttl=600) as job:
            await space.info()
            finished.add(job.entry.key)

    await cancel_at_random(work, 30)
    while finished != keys:
        await work()
    await space.wait(difato.absent(difato.prefix("lock/")))


@with_async_space
async def test_many_calls_share_one_descriptor_and_keep_their_order(space: Space[Async]) -> None:
    before = len(os.listdir("/proc/self/fd"))
    puts = asyncio.gather(*(space.put(("n", n), "") for n in range(200)))
    await asyncio.sleep(0)
    assert len(os.listdir("/proc/self/fd")) < before + 10
    revisions = await puts
    assert revisions == sorted(set(revisions))


@with_async_space
async def test_only_a_loss_calls_back(space: Space[Async]) -> None:
    notices: asyncio.Queue[str] = asyncio.Queue()
    async with space.lock("l") as lock:
        lock.on_lost(lambda: notices.put("released"))
        assert not await lock.wait_lost(0.01)
    await lock.acquire()
    lock.on_lost(lambda: notices.put("lost"))
    await space.delete(lock.key)
    assert await notices.get() == "lost"


@with_async_space
async def test_closing_wakes_waiters_and_releases(space: Space[Async]) -> None:
    cluster = await difato.aio.connect()
    waiter = asyncio.create_task(cluster.space().queue("job").take())
    lock = await cluster.space().lock("l", ttl=600)
    await cluster.close()
    with pytest.raises(difato.Closed):
        await waiter
    assert not lock.held and await space.lock("l").acquire()
    with pytest.raises(TypeError, match="async with"), space.lock("other"):
        pass
