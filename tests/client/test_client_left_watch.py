"""A watch that calls have left behind stalls with its member's disk, and the reference's precaution recovers it."""

from __future__ import annotations

from itertools import cycle

import trio

from trioetcd.client import connect
from trioetcd.testing.cluster import MemoryCluster


async def test_reopening_a_silent_watch_recovers_the_events_behind_a_balancer(autojump_clock):
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        first, second = cluster.others(leader)
        backends = cycle([first, second])

        async def dial(_endpoint):
            return await cluster.network.dial("client", next(backends).client_url)

        async with connect("http://balancer:2379", open_stream=dial, transport="grpc") as client:
            async with client.watch("k") as watch:
                first.stall_disk()
                with trio.move_on_after(1.5):
                    await client.put("other")
                first.release_disk()  # so both connections pass the probe
                await trio.sleep(1)
                assert (await client.get("k")).header.member_id == second.id

                first.stall_disk()
                await client.put("k", "v")
                with trio.move_on_after(60) as silence:
                    await watch.next_response()
                assert silence.cancelled_caught

            async with client.watch("k", start_revision=watch.next_revision) as watch:
                assert (await anext(watch)).value == b"v"
