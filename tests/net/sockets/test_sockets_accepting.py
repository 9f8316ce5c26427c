"""A listener that accepts in bursts returns every connection, and closes those that were never collected."""

import errno

import pytest
import trio
from trio.testing import MockClock

from trioetcd.net.sockets import BurstListener, accept


async def make_listener() -> tuple[BurstListener, tuple[str, int]]:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = listener.socket.getsockname()
    return BurstListener(listener), address


async def test_only_the_first_accept_of_a_connection_backlog_is_a_trio_checkpoint() -> None:
    listener, (host, port) = await make_listener()
    async with listener:
        clients = [await trio.open_tcp_stream(host, port) for _ in range(5)]
        first = await listener.accept()
        with trio.CancelScope() as scope:
            scope.cancel()  # a checkpoint would raise
            rest = [await listener.accept() for _ in range(4)]
        assert not scope.cancelled_caught
        for client, accepted in zip(clients, [first, *rest], strict=True):
            await accepted.send_all(b"hello")
            assert await client.receive_some() == b"hello"
            await client.aclose()
            await accepted.aclose()


async def test_accept_waits_for_the_next_connection(nursery: trio.Nursery) -> None:
    listener, (host, port) = await make_listener()
    async with listener:
        accepted: list[trio.SocketStream] = []

        async def take() -> None:
            accepted.append(await listener.accept())

        nursery.start_soon(take)
        await trio.testing.wait_all_tasks_blocked()
        assert accepted == []
        client = await trio.open_tcp_stream(host, port)
        while not accepted:
            await trio.lowlevel.checkpoint()
        await client.aclose()
        await accepted[0].aclose()


async def test_closing_the_listener_closes_connections_not_yet_returned_by_accept() -> None:
    listener, (host, port) = await make_listener()
    clients = [await trio.open_tcp_stream(host, port) for _ in range(3)]
    taken = await listener.accept()
    await listener.aclose()
    with pytest.raises(trio.ClosedResourceError):
        await listener.accept()
    await taken.aclose()
    for client in clients:
        assert await client.receive_some() == b""
        await client.aclose()
    with pytest.raises(OSError, match="connect"):
        await trio.open_tcp_stream(host, port)


class Failing(trio.abc.Listener[trio.abc.Stream]):
    """Fails once, then accepts a connection."""

    def __init__(self, number: int) -> None:
        self._errors = [OSError(number, "accept failed")]

    async def accept(self) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        if self._errors:
            raise self._errors.pop()
        return trio.testing.memory_stream_pair()[0]

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()


@pytest.mark.parametrize("name", ["EHOSTUNREACH", "ETIMEDOUT", "EPERM", "ENETDOWN", "ENOPROTOOPT", "EMFILE"])
async def test_a_transient_accept_error_is_reported_and_accept_is_retried(autojump_clock: MockClock, name: str) -> None:
    reported: list[OSError] = []
    await accept(Failing(getattr(errno, name)), report=reported.append)
    assert [error.errno for error in reported] == [getattr(errno, name)]


async def test_accept_raises_if_the_listening_socket_is_invalid() -> None:
    with pytest.raises(OSError, match="accept failed"):
        await accept(Failing(errno.EBADF), report=print)
