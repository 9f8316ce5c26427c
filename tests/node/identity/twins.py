"""Two clusters with the same peer URLs, each on its own network, as one manifest creates them in two namespaces."""

import re
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import trio

from tests.harness.mistakes import try_start
from tests.node.remedies import peer_url
from trioetcd.api import messages as m
from trioetcd.config import InitialMember, parse_url
from trioetcd.node.identity.standing import Standing

MARK_FILE = Path("/data/member/stopped")


@contextmanager
def stale_name(cluster, url, stranger):
    """Let every new connection to `url` in one cluster's network reach a member of another cluster."""
    dial = cluster.network.dial

    async def misdial(name, dialed):
        if dialed == url:
            return await stranger._network.dial(f"stranger {name}", peer_url(stranger))
        return await dial(name, dialed)

    with patch.object(cluster.network, "dial", misdial):
        yield


def configure(member, **settings):
    member.config = replace(member.config, **settings)


def is_marked(member):
    return member.filesystem.exists(MARK_FILE)


def foreign_peers(member):
    return int(re.search(rb"^trioetcd_foreign_peers (\d+)", member.view.metrics_text(), re.MULTILINE)[1])


@asynccontextmanager
async def watching_status(*clusters):
    """Collect each conflict or split that `endpoint status` would show on any member during the block."""
    found = set()

    async def watch():
        while True:
            # A member of an earlier release has its own class, and cannot report a split.
            running = [one for each in clusters for one in each.running if isinstance(one.parts.standing, Standing)]
            found.update(f"{one.name} reported {error}" for one in running for error in one.parts.standing.errors())
            await trio.sleep(0.5)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        yield found
        nursery.cancel_scope.cancel()


async def start_together(members):
    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(try_start, member)


async def add(cluster, member, through):
    """Add a stopped member with an empty directory as a learner, start it, and promote it."""
    member.wipe()
    request = m.MemberAddRequest(peerURLs=[peer_url(member)], isLearner=True)
    added = await cluster._when_healthy(lambda: through.client.call(request))
    listed = (InitialMember(one.name or member.name, tuple(map(parse_url, one.peerURLs))) for one in added.members)
    configure(member, initial_cluster=tuple(listed), initial_cluster_state="existing", force_new_cluster=False)
    await member.start()
    await cluster.promote_member(member, through=through.client)


async def remove(cluster, member, through):
    request = m.MemberRemoveRequest(ID=member.id)
    await cluster._when_healthy(lambda: through.client.call(request))
    with trio.fail_after(30):
        await member.wait_ended()
