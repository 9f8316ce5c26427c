import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from trioetcd.testing.network import MemoryNetwork

URL = "http://b:1"


async def connect(network):
    listener = network.host("b").listen(URL)
    client = await network.host("a").dial(URL)
    return client, await listener.accept(), listener


async def test_bytes_and_eof_arrive_in_order(autojump_clock) -> None:
    client, server, _ = await connect(MemoryNetwork())
    await client.send_all(b"one")
    await client.send_all(b"two")
    assert await server.receive_some(4) == b"onet"
    assert await server.receive_some() == b"wo"
    await client.send_eof()
    assert await server.receive_some() == b""
    await server.send_all(b"still")
    assert await client.receive_some() == b"still"
    await server.aclose()
    assert await client.receive_some() == b""
    with pytest.raises(trio.ClosedResourceError):
        await server.receive_some()


async def test_send_all_blocks_while_the_send_buffer_is_full(autojump_clock) -> None:
    client, server, _ = await connect(MemoryNetwork())
    with trio.move_on_after(1) as scope:
        await client.send_all(bytes(10_000_000))
    assert scope.cancelled_caught
    assert len(await server.receive_some()) > 100_000
    with trio.fail_after(1):
        await client.wait_send_all_might_not_block()


async def test_sending_to_a_closed_peer_fails(autojump_clock) -> None:
    client, server, _ = await connect(MemoryNetwork())
    await server.aclose()
    with pytest.raises(trio.BrokenResourceError):
        await client.send_all(b"x")


async def test_a_partition_delays_data_until_it_heals(autojump_clock, nursery) -> None:
    network = MemoryNetwork()
    client, server, _ = await connect(network)
    network.partition("a", "b", one_way=True)
    await client.send_all(b"held")
    await server.send_all(b"passes")
    assert await client.receive_some() == b"passes"
    with trio.move_on_after(60) as scope:
        await server.receive_some()
    assert scope.cancelled_caught
    with trio.move_on_after(60) as scope:
        await network.host("a").dial(URL)
    assert scope.cancelled_caught
    nursery.start_soon(network.host("a").dial, URL)
    await wait_all_tasks_blocked()
    network.heal()
    assert await server.receive_some() == b"held"


async def test_dropping_a_connection_makes_both_ends_raise_a_broken_resource_error(autojump_clock) -> None:
    network = MemoryNetwork()
    client, server, _ = await connect(network)
    await client.send_all(b"lost")
    network.drop_connections("b", "a")
    for stream in (client, server):
        with pytest.raises(trio.BrokenResourceError):
            await stream.receive_some()
        with pytest.raises(trio.BrokenResourceError):
            await stream.send_all(b"x")


async def test_a_url_cannot_be_bound_again_until_its_listener_is_closed(autojump_clock) -> None:
    network = MemoryNetwork()
    _, _, listener = await connect(network)
    with pytest.raises(OSError, match="already in use: use another URL, or close the other listener"):
        network.host("c").listen(URL)
    network.host("c").listen("http://c:1")
    await listener.aclose()
    with pytest.raises(ConnectionRefusedError, match="no listener at"):
        await network.host("a").dial(URL)
    network.host("c").listen(URL)


async def test_closing_a_listener_resets_connections_that_were_not_yet_accepted(autojump_clock) -> None:
    network = MemoryNetwork()
    listener = network.listen("a", "http://a:1")
    client = await network.dial("b", "http://a:1")
    await client.send_all(b"hello?")
    await listener.aclose()
    with trio.fail_after(1), pytest.raises(trio.BrokenResourceError):
        await client.receive_some()
