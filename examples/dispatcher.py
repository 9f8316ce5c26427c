"""A webhook dispatcher with any number of replicas.

With `trioetcd serve` running, start several: `python examples/dispatcher.py`. Together they make at most two calls at a
time, retry a failed call after a growing delay, report each job's last call, and record each delivery exactly once.
Every five seconds, one of them queues a digest. On SIGTERM, a replica finishes its calls and exits. Only a crash or an
outage can repeat a call.
"""

import asyncio
import random
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from queue import ShutDown

from trioetcd.client import EtcdError, put_op
from trioetcd.client.aio import Client, Lock, NamedLock, Queue, connect

LIMIT = 2
PERIOD_SECONDS = 5
DIGEST_DELAY_SECONDS = 3
TTL = 4


@dataclass
class Webhook:
    order: int


@dataclass
class Digest:
    period: int


type Job = Webhook | Digest
type Send = Callable[[Job, int, Lock], Awaitable[None]]


def retry_seconds(attempt: int) -> int:
    return min(2 << attempt, 8)


async def work(client: Client, jobs: Queue[Job], slots: NamedLock, send: Send) -> None:
    while True:
        try:
            async with jobs.claim(ttl=TTL) as item, slots as slot:
                try:
                    await send(item.value, item.attempt, slot)
                except ConnectionError:
                    item.retry_after(retry_seconds(item.attempt))
                    outcome = "postponed"
                else:
                    item.on_success(put_op(f"delivered/{item.value}", item.attempt))
                    outcome = "delivered"
                # `on_success` cannot report a failed call. The guard stops a worker whose item has passed to another.
                await client.txn(compare=[item.guard], success=[put_op(f"last-call/{item.value}", item.attempt)])
            print(outcome, item.value, item.attempt)
        except EtcdError as error:
            print("continuing after:", error)
            await asyncio.sleep(1)
        except ShutDown:
            return


async def queue_digests(client: Client, jobs: Queue[Job]) -> None:
    """One transaction queues the digest and records its period, so this task can be cancelled at any point."""
    while True:
        with suppress(EtcdError):
            async with client.lock("digests/lock", ttl=TTL) as lock:
                period = int(time.time() // PERIOD_SECONDS)
                if period > (await client.get_value("digests/last", value_type=int) or 0):
                    record = [put_op("digests/last", period)]
                    await jobs.put(Digest(period), delay=DIGEST_DELAY_SECONDS, compare=[lock.guard], success=record)
        await asyncio.sleep(PERIOD_SECONDS - time.time() % PERIOD_SECONDS)


async def main(send: Send) -> None:
    async with connect() as client, asyncio.TaskGroup() as tasks:
        jobs = client.queue("webhooks/jobs", value_type=Job)
        slots = client.semaphore("webhooks/slots", LIMIT, ttl=TTL)
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, jobs.shutdown)
        digests = tasks.create_task(queue_digests(client, jobs))
        await asyncio.wait([tasks.create_task(work(client, jobs, slots, send)) for _ in range(LIMIT)])
        digests.cancel()


async def send_unreliably(job: Job, _attempt: int, _slot: Lock) -> None:
    await asyncio.sleep(1)
    if random.random() < 0.3:  # noqa: S311 # a stand-in for a real receiver
        raise ConnectionError(f"the receiver of {job} is down")


if __name__ == "__main__":
    asyncio.run(main(send_unreliably))
