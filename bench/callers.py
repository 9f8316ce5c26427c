"""Runs one client library in its own process, with concurrent callers in a closed loop.

`bench.clients` runs `python -m bench.callers CLIENT PORT CALL CALLERS SECONDS SERVER-PID`, which prints JSON.
"""

import asyncio
import json
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any

from bench.measure import cpu_times

KEY = "bench/key"
VALUE = "v" * 256
WARM_UP_SECONDS = 0.5


class Count:
    """Records the latency and CPU time of calls that complete after the warm-up."""

    def __init__(self, seconds: float, server_pid: int) -> None:
        self._seconds_asked = seconds
        self._server_pid = server_pid
        self.begins = self.ends = 0.0  # Set when the first caller starts.
        self.seconds: list[float] = []
        self.cpu_seconds = 0.0
        self._cpu_before = 0.0
        self.server_cpu_seconds = 0.0
        self._server_cpu_before = 0.0

    def answered(self, began: float) -> bool:
        """Record a completed call. Return False when the measurement is over."""
        now = time.perf_counter()
        if not self.ends:
            self.begins = now + WARM_UP_SECONDS
            self.ends = self.begins + self._seconds_asked
        if began >= self.begins and now < self.ends:
            if not self.seconds:
                self._cpu_before = time.process_time()
                self._server_cpu_before = sum(cpu_times(self._server_pid))
            self.seconds.append(now - began)
        elif now >= self.ends and not self.cpu_seconds:
            self.cpu_seconds = time.process_time() - self._cpu_before
            self.server_cpu_seconds = sum(cpu_times(self._server_pid)) - self._server_cpu_before
        return now < self.ends


async def call_repeatedly(count: Count, call: Callable[[], Awaitable[Any]]) -> None:
    began = time.perf_counter()
    while count.answered(began):
        began = time.perf_counter()
        await call()


def call_repeatedly_in_thread(count: Count, call: Callable[[], Any]) -> None:
    began = time.perf_counter()
    while count.answered(began):
        began = time.perf_counter()
        call()


def trioetcd(port: int, call: str, callers: int, count: Count) -> None:
    import trio  # noqa: PLC0415 # only one client is loaded

    from trioetcd.client import connect  # noqa: PLC0415 # only one client is loaded

    async def main() -> None:
        async with connect([f"http://127.0.0.1:{port}"]) as client:
            await client.put(KEY, VALUE)
            calls = {"put": lambda: client.put(KEY, VALUE), "get": lambda: client.get(KEY)}
            async with trio.open_nursery() as nursery:
                for _ in range(callers):
                    nursery.start_soon(call_repeatedly, count, calls[call])

    trio.run(main)


def aetcd(port: int, call: str, callers: int, count: Count) -> None:
    import aetcd as library  # noqa: PLC0415 # only one client is loaded

    async def main() -> None:
        async with library.Client(host="127.0.0.1", port=port) as client:
            key, value = KEY.encode(), VALUE.encode()
            await client.put(key, value)
            calls = {"put": lambda: client.put(key, value), "get": lambda: client.get(key)}
            await asyncio.gather(*(call_repeatedly(count, calls[call]) for _ in range(callers)))

    asyncio.run(main())


def etcd3(port: int, call: str, callers: int, count: Count) -> None:
    import etcd3 as library  # noqa: PLC0415 # only one client is loaded

    client = library.client(host="127.0.0.1", port=port)
    client.put(KEY, VALUE)
    in_threads({"put": lambda: client.put(KEY, VALUE), "get": lambda: client.get(KEY)}[call], callers, count)


def etcd3gw(port: int, call: str, callers: int, count: Count) -> None:
    import etcd3gw as library  # noqa: PLC0415 # only one client is loaded

    client = library.client(host="127.0.0.1", port=port)
    client.put(KEY, VALUE)
    in_threads({"put": lambda: client.put(KEY, VALUE), "get": lambda: client.get(KEY)}[call], callers, count)


def in_threads(call: Callable[[], Any], callers: int, count: Count) -> None:
    threads = [threading.Thread(target=call_repeatedly_in_thread, args=(count, call)) for _ in range(callers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


CLIENTS = {"trioetcd": trioetcd, "aetcd": aetcd, "etcd3": etcd3, "etcd3gw": etcd3gw}


def main() -> None:
    client, port, call, callers, seconds, server_pid = sys.argv[1:]
    count = Count(float(seconds), int(server_pid))
    CLIENTS[client](int(port), call, int(callers), count)
    cpu = {"cpu_seconds": count.cpu_seconds, "server_cpu_seconds": count.server_cpu_seconds}
    print(json.dumps({"seconds": count.seconds} | cpu))


if __name__ == "__main__":
    main()
