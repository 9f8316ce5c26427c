"""A scheduler with one active instance and any number of standbys.

With `trioetcd serve` running, start several:

    python examples/scheduler.py host-1 http://127.0.0.1:2379

The leader adds a numbered job to the queue "jobs" every second. Its writes are fenced, so a deposed leader cannot add a
job, even if it has not yet noticed that it was replaced.
"""

import sys

import trio

from trioetcd.client import (
    Client,
    DeadlineExceeded,
    Leadership,
    LeaseLost,
    LeaseNotFound,
    Unavailable,
    connect,
    put_op,
)

COUNTER = "scheduler-state/last-job"


async def run_scheduler(client: Client, name: str) -> None:
    while True:
        try:
            async with client.election("scheduler").campaign(name, ttl=5) as leadership:
                while await schedule_job(client, leadership, name):  # noqa: ASYNC110 # a periodic job
                    await trio.sleep(1)
        except (LeaseLost, LeaseNotFound, Unavailable, DeadlineExceeded) as error:
            print(name, "steps down:", error)
            await trio.sleep(1)


async def schedule_job(client: Client, leadership: Leadership, name: str) -> bool:
    """Add the next job. Return False if this instance is no longer the leader."""
    found = (await client.get(COUNTER)).kvs
    number = int(found[0].value) + 1 if found else 1
    response = await client.txn(
        compare=[leadership.guard],
        success=[put_op(COUNTER, str(number)), put_op(f"jobs/{number:08}", name)],
    )
    print(name, f"scheduled job {number}" if response.succeeded else "was fenced off")
    return response.succeeded


async def main(name: str, endpoints: list[str]) -> None:
    async with connect(endpoints) as client:
        await run_scheduler(client, name)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit("usage: scheduler.py NAME ENDPOINT...")
    trio.run(main, sys.argv[1], sys.argv[2:])
