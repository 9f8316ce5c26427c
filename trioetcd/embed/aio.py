"""Run a durable etcd member in a background thread of an asyncio program: `async with embed("data") as client`."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from os import PathLike

from trioetcd.client import Tls
from trioetcd.client.aio import Client
from trioetcd.client.bridge.aio_runner import open_client
from trioetcd.client.misuse import needs_with
from trioetcd.embed import member

__all__ = ["embed"]


@needs_with
def embed(
    data_dir: str | PathLike[str],
    *,
    credentials: tuple[str, str] | None = None,
    wait_ready: bool = True,
    join: Sequence[str] = (),
    join_tls: Tls | None = None,
    **settings: object,
) -> AbstractAsyncContextManager[Client]:
    """Like `trioetcd.embed.embed`, with an asyncio client."""
    member.standard_logger()
    running = partial(
        member.embed, data_dir, credentials=credentials, wait_ready=wait_ready, join=join, join_tls=join_tls, **settings
    )
    return open_client(running, Client)
