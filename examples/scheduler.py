"""A scheduler with one active instance and any number of standbys.

With `trioetcd serve` running, start several: `python examples/scheduler.py host-1`. The leader adds a numbered job
every second. Its writes are fenced, so a deposed leader cannot add one, even before it notices that it was replaced.
"""

import sys
from dataclasses import dataclass

import trio

from trioetcd.client import Client, DeadlineExceeded, Leadership, LeaseLost, LeaseNotFound, Unavailable, connect, put_op


@dataclass
class Job:
    number: int
    leader: str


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
    last = await client.get_value("last-job", value_type=Job)
    job = Job(last.number + 1 if last else 1, name)
    writes = [put_op("last-job", job), put_op(f"jobs/{job.number:08}", job)]
    response = await client.txn(compare=[leadership.guard], success=writes)
    print(name, f"scheduled job {job.number}" if response.succeeded else "was fenced off")
    return response.succeeded


async def main(name: str) -> None:
    async with connect() as client:
        await run_scheduler(client, name)


if __name__ == "__main__":
    trio.run(main, sys.argv[1] if len(sys.argv) == 2 else sys.exit("usage: scheduler.py NAME"))
