"""Host names for simulated members, whose network only knows the URLs at which they listen."""

from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import patch

import trio

from trioetcd.config import parse_url
from trioetcd.net.sockets import begin_step
from trioetcd.testing.member import MemoryMember


@contextmanager
def name_server(cluster, addresses, *, lookup_seconds=0):
    """Resolve the hosts in `addresses` in any case. Every new connection to a peer waits for a lookup."""
    dial, make_environment = cluster.network.dial, MemoryMember._environment

    async def resolve(host):
        await trio.sleep(lookup_seconds)
        return frozenset({addresses.get(host.lower(), host)})

    async def look_up_and_dial(name, text):
        url = parse_url(text)
        if url.port == 2380:
            begin_step("looking up", is_lookup=True)
            (address,) = await resolve(url.host)
            begin_step("connecting")
            url = url._replace(host=address)
        return await dial(name, str(url))

    with (
        patch.object(cluster.network, "dial", look_up_and_dial),
        patch.object(MemoryMember, "_environment", lambda self: replace(make_environment(self), resolve=resolve)),
    ):
        yield
