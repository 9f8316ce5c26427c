"""Calls that coincide with the exit of an in-memory member, or with the closing of their client."""

from contextlib import suppress

import pytest
import trio

from trioetcd.client import Client, Unavailable
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd


async def read(client: Client) -> None:
    with suppress(Unavailable):
        await client.get("k")


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("ending", ["stop", "cancel", "kill"])
def test_the_client_of_an_exiting_member_stays_open_until_the_member_has_stopped(ending: str, seed: int) -> None:
    async def main() -> None:
        async with MemoryCluster(1, seed=seed) as cluster, trio.open_nursery() as nursery:
            (member,) = cluster.members

            async def read_if_running() -> None:
                if member.is_running:
                    await read(member.client)

            await read(member.client)
            nursery.start_soon(getattr(member, ending))
            for _ in range(100):  # one call in each scheduler turn of the exit
                nursery.start_soon(read_if_running)
                await trio.lowlevel.checkpoint()

    simulate(main, seed=seed)


@pytest.mark.parametrize("turns", range(8))
@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.parametrize("transport", ["grpc", "json"])
def test_closing_a_client_does_not_crash_calls_in_progress_and_rejects_new_calls(
    transport: str, is_connected: bool, turns: int
) -> None:
    async def main() -> None:
        async with VirtualEtcd(1).running() as etcd, trio.open_nursery() as nursery:
            async with etcd.connect(transport=transport, connections_max=1) as client:
                if is_connected:
                    await read(client)
                for _ in range(2):
                    nursery.start_soon(read, client)
                for _ in range(2 + turns):
                    await trio.lowlevel.checkpoint()
            with pytest.raises(RuntimeError, match="this client is closed"):
                await client.get("k")

    simulate(main, seed=turns)
