"""The variants of `embed` that tests are parametrized with."""

from collections.abc import Callable
from typing import Any

from tests.client.flavors import AsyncSyntax
from trioetcd.embed import aio, blocking, embed

EMBED: dict[str, Callable[..., Any]] = {
    "trio": embed,
    "asyncio": aio.embed,
    "blocking": lambda *args, **settings: AsyncSyntax(blocking.embed(*args, **settings)),
}
