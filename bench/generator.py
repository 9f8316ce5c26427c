"""A closed-loop HTTP load generator on epoll."""

import re
import select
import socket
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from bench.measure import BenchError

LENGTH = re.compile(rb"\r\ncontent-length: *([0-9]+)", re.IGNORECASE)
LAST_CHUNK = b"\r\n0\r\n\r\n"
SILENCE_SECONDS_MAX = 30.0


class ServerGone(BenchError):
    """The server closed a connection."""


def response_end(data: bytes) -> int:
    """Return the end offset of the first response in `data`, or 0 if it is incomplete."""
    head = data.find(b"\r\n\r\n")
    if head < 0:
        return 0
    if length := LENGTH.search(data, 0, head + 2):
        end = head + 4 + int(length[1])
        return end if len(data) >= end else 0
    end = data.find(LAST_CHUNK, head)
    return end + len(LAST_CHUNK) if end >= 0 else 0


@dataclass
class Client:
    """One connection."""

    socket: socket.socket
    sent_at: float = 0.0
    data: bytes = b""


@dataclass
class Loop:
    """Drives all connections."""

    requests: Iterator[bytes]
    latencies: list[float] = field(default_factory=list)

    def run(self, address: tuple[str, int], connections: int, seconds: float = float("inf")) -> None:
        """Keep all connections busy until `seconds` have passed or all requests have completed."""
        poll = select.epoll()
        clients: dict[int, Client] = {}
        end = time.perf_counter() + seconds
        try:
            for _ in range(connections):
                client = Client(socket.create_connection(address, timeout=SILENCE_SECONDS_MAX))
                client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                clients[client.socket.fileno()] = client
                poll.register(client.socket, select.EPOLLIN)
            self._keep_busy(poll, clients, end)
        except ConnectionError as error:
            raise ServerGone(f"the server closed a connection: {error}") from error
        finally:
            for client in clients.values():
                client.socket.close()
            poll.close()

    def _keep_busy(self, poll: select.epoll, clients: dict[int, Client], end: float) -> None:
        waiting = sum(self._send_next(client) for client in clients.values())
        while waiting and time.perf_counter() < end:
            events = poll.poll(SILENCE_SECONDS_MAX)
            if not events:
                raise BenchError(f"{waiting} requests got no response within {SILENCE_SECONDS_MAX} s")
            for number, _ in events:
                client = clients[number]
                if self._receive(client) and not self._send_next(client):
                    waiting -= 1

    def _send_next(self, client: Client) -> bool:
        """Send the next request. Return False if none is left."""
        request = next(self.requests, None)
        if request is None:
            return False
        client.data = b""
        client.sent_at = time.perf_counter()
        client.socket.sendall(request)
        return True

    def _receive(self, client: Client) -> bool:
        """Read the available data. Return True if the response is complete."""
        data = client.socket.recv(1 << 20)
        if not data:
            raise ServerGone("the server closed a connection")
        client.data += data
        if not response_end(client.data):
            return False
        self.latencies.append(time.perf_counter() - client.sent_at)
        if not client.data.startswith(b"HTTP/1.1 200"):
            raise BenchError(f"expected status 200, got {client.data[:300]!r}")
        return True


def send_all(address: tuple[str, int], requests: Iterable[bytes], *, connections: int = 32) -> float:
    """Send each request once and return the elapsed seconds. Raises `BenchError` for any status but 200."""
    start = time.perf_counter()
    Loop(iter(requests)).run(address, connections)
    return time.perf_counter() - start
