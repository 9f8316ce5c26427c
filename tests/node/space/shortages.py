"""Makes a member run short of disk space or file descriptors."""

import resource
from contextlib import ExitStack, contextmanager

import trio

from trioetcd.api import messages as m

MB = 1 << 20


async def write_history(member, *, megabytes, live_share, scale=1):
    """Write values of `scale` times 2 KB. `live_share` of them, spread over the history, are never overwritten."""
    live = round(100 * live_share)
    for batch in range(5 * megabytes // scale):
        keys = [b"%d/%d" % (batch if number < live else 0, number) for number in range(100)]
        puts = [m.RequestOp(request_put=m.PutRequest(key=key, value=bytes(2000 * scale))) for key in keys]
        await member.client.call(m.TxnRequest(success=puts))
        if scale > 1:  # the space of merged tables is freed only as time passes
            await trio.sleep(0.05)
    await member.parts.write_behind.flush()


@contextmanager
def no_free_descriptor():
    with ExitStack() as stack:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        yield


def charge(quota, estimate) -> None:
    """Make a memory quota count `estimate()` more bytes."""
    retained_bytes = quota.retained_bytes
    quota.retained_bytes = lambda: retained_bytes() + estimate()
