"""Run a durable etcd member inside a Trio program. See docs/EMBEDDING.md.

    async with embed("data") as client:
        await client.put("greeting", "hello")

`trioetcd.embed.aio` and `trioetcd.embed.blocking` provide the same function for asyncio and for synchronous code.
"""

from trioetcd.config import ConfigError, StartRefused
from trioetcd.embed.member import MemberRemoved, embed

__all__ = ["ConfigError", "MemberRemoved", "StartRefused", "embed"]
