"""Run a durable etcd member in a background thread of an asyncio program: `async with embed("data") as client`."""

from trioetcd.client.aio import in_thread
from trioetcd.embed import member

embed = in_thread(member.embed)
"""Takes the arguments of `trioetcd.embed.embed`, and yields a `trioetcd.client.aio.Client`."""
