"""Puts jobs that do nothing into one library's queue, runs them, and prints the CPU microseconds per job as JSON.

`python -m bench.libraries.jobs QUEUE PORT SERVER-PID JOBS` counts this process, its children and the server. rq and arq
store no results and log nothing, as our queue does not. The async queues have eight producers, and then eight workers.
"""

import asyncio
import json
import resource
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Final

from bench.measure import precise_cpu_seconds
from trioetcd.client import aio, blocking

CONCURRENT: Final = 8
VALUE: Final = b"v" * 100

Timed = Callable[[str], AbstractContextManager[None]]


def ours_blocking(port: int, jobs: int, timed: Timed) -> None:
    with blocking.connect(f"http://127.0.0.1:{port}") as client:
        queue = client.queue("jobs")
        assert not queue.qsize()
        with timed("put"):
            for _ in range(jobs):
                queue.put(VALUE)
        with timed("work"):
            for _ in range(jobs):
                with queue.work() as value:
                    len(value)
        assert not queue.qsize()


async def ours_asyncio(port: int, jobs: int, timed: Timed) -> None:
    async def work() -> None:
        async with queue.work() as value:
            len(value)

    async with aio.connect(f"http://127.0.0.1:{port}") as client:
        queue = client.queue("jobs")
        assert not await queue.qsize()
        with timed("put"):
            await _repeat(partial(queue.put, VALUE), jobs)
        with timed("work"):
            await _repeat(work, jobs)
        assert not await queue.qsize()


def rq(port: int, jobs: int, timed: Timed, *, forks: bool) -> None:
    import redis  # noqa: PLC0415 # only one library is loaded
    import rq as library  # noqa: PLC0415 # only one library is loaded

    with redis.Redis("127.0.0.1", port) as connection:
        queue = library.Queue(connection=connection)
        worker = (library.Worker if forks else library.SimpleWorker)([queue], connection=connection)
        with timed("put"):
            for _ in range(jobs):
                queue.enqueue(len, VALUE, result_ttl=0)
        with timed("work"):
            worker.work(burst=True, logging_level="WARNING")
        assert (queue.count, queue.failed_job_registry.count) == (0, 0)


async def arq(port: int, jobs: int, timed: Timed) -> None:
    import arq as library  # noqa: PLC0415 # only one library is loaded

    async def job(_context: object, value: bytes) -> None:
        len(value)

    async with await library.create_pool(library.connections.RedisSettings("127.0.0.1", port)) as pool:
        functions = [library.func(job, name="job")]
        worker = library.Worker(functions, redis_pool=pool, burst=True, max_jobs=CONCURRENT, keep_result=0)
        with timed("put"):
            await _repeat(partial(pool.enqueue_job, "job", VALUE), jobs)
        with timed("work"):
            await worker.main()
        assert worker.jobs_complete == jobs


async def _repeat(call: Callable[[], Awaitable[object]], count: int) -> None:
    numbers = iter(range(count))

    async def repeat() -> None:
        for _ in numbers:
            await call()

    await asyncio.gather(*(repeat() for _ in range(CONCURRENT)))


QUEUES: Final[dict[str, tuple[str, Callable[[int, int, Timed], None]]]] = {
    "blocking": ("trioetcd", ours_blocking),
    "asyncio": ("trioetcd", lambda *arguments: asyncio.run(ours_asyncio(*arguments))),
    "rq": ("redis", partial(rq, forks=True)),
    "rq without fork": ("redis", partial(rq, forks=False)),
    "arq": ("redis", lambda *arguments: asyncio.run(arq(*arguments))),
}
"""The server, and the function that runs the jobs."""


def main(name: str, port: int, server_pid: int, jobs: int) -> None:
    def cpu_seconds() -> tuple[float, float]:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return time.process_time() + children.ru_utime + children.ru_stime, precise_cpu_seconds(server_pid)

    @contextmanager
    def timed(step: str) -> Iterator[None]:
        before = cpu_seconds()
        yield
        for side, start, end in zip(("client", "server"), before, cpu_seconds(), strict=True):
            figures[f"{step}, {side}"] = (end - start) / jobs * 1e6

    figures: dict[str, float] = {}
    for count in (CONCURRENT, jobs):  # the first run is a warm-up, whose figures the second replaces
        QUEUES[name][1](port, count, timed)
    print(json.dumps(figures))


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
