"""Run a durable etcd member in a background thread of an asyncio program: `async with embed("data") as client`."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from functools import partial
from os import PathLike

from trioetcd.client.aio import Client
from trioetcd.client.aio_runner import open_client
from trioetcd.embed import member

__all__ = ["embed"]


def embed(
    data_dir: str | PathLike[str],
    *,
    credentials: tuple[str, str] | None = None,
    wait_ready: bool = True,
    **settings: object,
) -> AbstractAsyncContextManager[Client]:
    """Like `trioetcd.embed.embed`, with an asyncio client."""
    running = partial(member.embed, data_dir, credentials=credentials, wait_ready=wait_ready, **settings)
    return open_client(running, Client)
