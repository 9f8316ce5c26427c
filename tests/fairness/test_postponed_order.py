"""Requests that were postponed behind unread responses keep their place among their connection's requests."""

from __future__ import annotations

import h2.settings
import trio

from tests.frontend.grpc.rig import serving
from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"


async def test_a_write_does_not_pass_those_that_wait_behind_large_responses(autojump_clock):
    async with MemoryCluster(1) as cluster, serving(cluster.members[0].view) as server:
        client = await server.client()
        client.h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 1 << 30})
        client.h2.increment_flow_control_window(1 << 30)
        await cluster.client.put("large", bytes(60_000))
        for _ in range(20):
            client.prepare(RANGE, m.RangeRequest(key=b"large", serializable=True), end=True)
        puts = []
        for _ in range(20):
            puts += [client.prepare(PUT, m.PutRequest(key=b"k"), end=True) for _ in range(20)]
            await client.flush()
            await trio.lowlevel.checkpoint()
        await client.until(lambda: all(client.answers[one].has_ended for one in puts))
        revisions = [client.answers[one].messages(m.PutResponse)[0].header.revision for one in puts]
        assert revisions == sorted(revisions)
