"""The public names of `aio`, which runs asyncio programs on virtual time."""

from trioetcd.testing.aio.process import Process
from trioetcd.testing.aio.virtual import AioVirtualEtcd

__all__ = ["AioVirtualEtcd", "Process"]
