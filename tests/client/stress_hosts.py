"""The environments in which the stress test runs a client. Each records how far calls overrun their timeouts."""

import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context
from functools import partial
from typing import Any

import anyio

from tests.client.flavors import FLAVORS, AsyncSyntax

Call = Callable[[Any], Awaitable[Any]]


class Host:
    """Trio or asyncio, where one timeout covers a whole operation."""

    def __init__(self, kind: str) -> None:
        self.kind, self.flavor = kind, FLAVORS[kind]
        self.overruns: list[float] = []

    async def within(self, seconds: float, client: Any, call: Call) -> Any:
        with self._timed(seconds):
            return await self.flavor.within(seconds, client, call)

    @contextmanager
    def _timed(self, seconds: float) -> Iterator[None]:
        deadline = time.monotonic() + seconds
        try:
            yield
        finally:
            self.overruns.append(time.monotonic() - deadline)


class Anyio(Host):
    """The asyncio client in anyio's cancel scopes, which cancel a task repeatedly."""

    async def within(self, seconds: float, client: Any, call: Call) -> Any:
        with self._timed(seconds), anyio.fail_after(seconds):
            return await call(client)


class Threads(Host):
    """The blocking client, where the timeout applies to each call."""

    async def within(self, seconds: float, client: Any, call: Call) -> Any:
        return await call(AsyncSyntax(client.target.within(seconds), partial(self._invoke, seconds, Context())))

    def _invoke(self, seconds: float, context: Context, function: Callable[[], Any], *, is_exit: bool = False) -> Any:
        with self._timed(seconds):
            return function()


class Pool(Threads):
    """Runs each step of a request in any thread of a pool. As in FastAPI, a block is exited in another context."""

    def __init__(self, kind: str, pool: ThreadPoolExecutor) -> None:
        super().__init__(kind)
        self._pool = pool

    def _invoke(self, seconds: float, context: Context, function: Callable[[], Any], *, is_exit: bool = False) -> Any:
        with self._timed(seconds):
            return self._pool.submit((Context() if is_exit else context).run, function).result()


def hosts(pool: ThreadPoolExecutor) -> dict[str, Host]:
    return {
        "trio": Host("trio"),
        "asyncio": Host("asyncio"),
        "anyio": Anyio("asyncio"),
        "blocking": Threads("blocking"),
        "pool": Pool("blocking", pool),
    }
