"""Small asyncio programs, each with a common bug and its correction. Without faults, the bugs do not show.

They use the client's defaults. Each one runs for `SECONDS` inside `faults`, and then raises `Violation` if its data is
wrong. It returns how many of its operations have taken effect.
"""

import asyncio
from contextlib import asynccontextmanager, suppress
from itertools import count

from trioetcd.client import Compacted, EtcdError, put_op, version_of
from trioetcd.client.aio import connect

SECONDS = 30
ENDPOINTS = ["etcd-1:2379", "etcd-2:2379", "etcd-3:2379"]


class Violation(Exception):
    """The planted bug has shown. Any other error is a problem of the test or of trioetcd."""


@asynccontextmanager
async def beside(*coroutines):
    """Run the coroutines during the block."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(coroutine) for coroutine in coroutines]
        yield
        for task in tasks:
            task.cancel()


async def run_under(faults, *coroutines):
    async with beside(*coroutines), faults:
        await asyncio.sleep(SECONDS)


async def check_counter():
    """Each write must have added one."""
    async with connect(ENDPOINTS) as client:
        counters = (await client.get("counter")).kvs
    value, writes = (int(counters[0].value), counters[0].version) if counters else (0, 0)
    if value != writes:
        raise Violation(f"the counter is {value} after {writes} increments")
    return writes


async def unguarded_retry(faults, *, is_fixed):
    async def send_mails():
        async with connect(ENDPOINTS) as client:
            for number in count():
                guard = [version_of(f"sent/{number}") == 0] if is_fixed else []
                while True:
                    with suppress(EtcdError):
                        await client.queue("mails").put(number, compare=guard, success=[put_op(f"sent/{number}", "")])
                        break
                await asyncio.sleep(1)

    await run_under(faults, send_mails())
    async with connect(ENDPOINTS) as client:
        mails = [pair.value async for pair in client.scan("mails/", prefix=True)]
    if len(set(mails)) != len(mails):
        raise Violation(f"a mail was queued twice: {mails}")
    return len(mails)


async def unfenced_write(faults, *, is_fixed):
    async def work():
        async with connect(ENDPOINTS) as client:
            while True:
                with suppress(EtcdError):
                    async with client.lock("counting") as lock:
                        value = int(await client.get_value("counter") or 0)
                        await asyncio.sleep(1)  # the work
                        await client.txn(
                            compare=[lock.guard] if is_fixed else [], success=[put_op("counter", value + 1)]
                        )

    await run_under(faults, work(), work())
    return await check_counter()


async def read_modify_write(faults, *, is_fixed):
    async def increment(store):
        store.put("counter", int(await store.get("counter") or 0) + 1)

    async def work(offset):
        """The workers take turns by the clock, so only a delay makes them overlap."""
        async with connect(ENDPOINTS) as client:
            while True:
                await asyncio.sleep((offset - asyncio.get_running_loop().time()) % 1)
                with suppress(EtcdError):
                    if is_fixed:
                        await client.transact(increment)
                    else:
                        await client.put("counter", int(await client.get_value("counter") or 0) + 1)

    await run_under(faults, work(0), work(0.5))
    return await check_counter()


async def skipping_watch(faults, *, is_fixed):
    seen = set()

    async def write():
        async with connect(ENDPOINTS) as client:
            for number in count():
                await asyncio.sleep(0.5)
                with suppress(EtcdError):
                    await client.put(f"users/{number}")

    async def follow():
        """After a compaction, the bug resumes at the oldest revision that is left, instead of reading again."""
        async with connect(ENDPOINTS) as client:
            revision = None
            while True:
                try:
                    if revision is None:
                        response = await client.get("users/", prefix=True)
                        seen.update(pair.key for pair in response.kvs)
                        revision = response.header.revision + 1
                    async with client.watch("users/", prefix=True, start_revision=revision) as watch:
                        async for event in watch:
                            seen.add(event.key)
                except Compacted as error:
                    revision = None if is_fixed else error.revision

    async with beside(follow()):
        await run_under(faults, write())
        async with connect(ENDPOINTS) as client:
            await client.put("users/last")
            stored = {pair.key async for pair in client.scan("users/", prefix=True)}
        async with asyncio.timeout(60):
            while b"users/last" not in seen:  # noqa: ASYNC110 # the program has no event for it
                await asyncio.sleep(0.1)
    if missed := stored - seen:
        raise Violation(f"the watch has skipped {sorted(missed)}")
    return len(stored) - 1


PROGRAMS = (unguarded_retry, unfenced_write, read_modify_write, skipping_watch)
