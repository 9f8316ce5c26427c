"""The `latency` option of the fixtures."""

import asyncio
from datetime import timedelta

import pytest
import trio

from trioetcd.testing.aio_virtual import AioVirtualEtcd
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd


def read_seconds(seed, **options):
    async def main():
        async with VirtualEtcd(1, seed=seed, **options).running() as etcd, etcd.connect() as client:
            await client.get("k")
            lengths = []
            for _ in range(20):
                began = trio.current_time()
                await client.get("k")
                lengths.append(trio.current_time() - began)
            return lengths

    return simulate(main, seed=seed)


def test_a_round_trip_takes_a_seeded_time_of_up_to_twice_the_latency():
    lengths = read_seconds(0, latency=0.1)
    assert 0 < min(lengths) < 0.1 < max(lengths) <= 0.2
    assert lengths == read_seconds(0, latency=0.1) != read_seconds(1, latency=0.1)


def test_trio_has_no_latency_by_default():
    assert set(read_seconds(0)) == {0}


@pytest.mark.parametrize("options", [{}, {"latency": 0}])
def test_asyncio_has_latency_by_default(options):
    etcd = AioVirtualEtcd(1, **options)

    async def main():
        async with etcd.connect() as client:
            await client.get("k")
            began = asyncio.get_running_loop().time()
            await client.get("k")
            return asyncio.get_running_loop().time() - began

    seconds = etcd.run(main)
    assert seconds == 0 if options else 0 < seconds <= 0.01


async def test_a_connection_delivers_in_order_and_ends_after_its_data(autojump_clock):
    network = VirtualEtcd(latency=0.1).cluster.network
    listener = network.listen("b", "http://b")
    async with await network.dial("a", "http://b") as stream:
        for number in range(100):
            await stream.send_all(bytes([number]))
    assert b"".join([data async for data in await listener.accept()]) == bytes(range(100))


@pytest.mark.parametrize("options", [{"latency": 0.25}, {"latency": 1, "election_timeout": 4000}], ids=str)
@pytest.mark.parametrize("seed", range(3))
def test_a_cluster_fails_over_at_the_highest_latency(seed, options):
    async def main():
        async with VirtualEtcd(seed=seed, **options).running() as etcd, etcd.connect() as client:
            await etcd.kill(await etcd.leader())
            await etcd.leader()
            assert await client.put_if_absent("k", "")

    simulate(main, seed=seed)


@pytest.mark.parametrize("kind", [VirtualEtcd, AioVirtualEtcd])
@pytest.mark.parametrize(
    ("latency", "error", "message"),
    [
        (1, ValueError, r"at most 0\.25 seconds.*raise election_timeout"),
        (-1, ValueError, "non-negative"),
        (float("nan"), ValueError, "finite"),
        (timedelta(milliseconds=5), TypeError, r"total_seconds\(\)"),
    ],
)
def test_a_bad_latency_is_refused(kind, latency, error, message):
    with pytest.raises(error, match=message):
        kind(latency=latency)
