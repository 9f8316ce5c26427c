import errno
import socket
from pathlib import Path

import pytest
import trio

from trioetcd.config import parse_url, parse_urls
from trioetcd.net.sockets import LeanSocketStream
from trioetcd.production.tcp import TcpDialer, TcpNetwork


async def test_a_listener_accepts_connections() -> None:
    network = TcpNetwork()
    (listener,) = await network.listen(parse_urls("http://127.0.0.1:0"))
    assert isinstance(listener, trio.SocketListener)
    host, port = listener.socket.getsockname()
    async with listener, await trio.open_tcp_stream(host, port) as ours, await listener.accept() as theirs:
        await ours.send_all(b"hello")
        assert await theirs.receive_some() == b"hello"


@pytest.mark.parametrize("wildcard", ["0.0.0.0", "[::]"])
async def test_a_wildcard_address_accepts_ipv4_and_ipv6_connections(wildcard: str) -> None:
    (listener,) = await TcpNetwork().listen(parse_urls(f"http://{wildcard}:0"))
    assert isinstance(listener, trio.SocketListener)
    port = listener.socket.getsockname()[1]
    async with listener:
        for host in ("127.0.0.1", "::1"):
            async with await trio.open_tcp_stream(host, port), await listener.accept() as theirs:
                stream = LeanSocketStream.take_over(theirs)
                assert stream.peer_name.startswith("127.0.0.1:" if host == "127.0.0.1" else "[::1]:")
                await stream.aclose()


@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]", "0.0.0.0"])
async def test_two_listeners_can_share_a_port_only_if_port_sharing_is_enabled(host: str) -> None:
    network = TcpNetwork(shares_ports=True)
    (first,) = await network.listen(parse_urls(f"http://{host}:0"))
    assert isinstance(first, trio.SocketListener)
    urls = parse_urls(f"http://{host}:{first.socket.getsockname()[1]}")
    async with first:
        (second,) = await network.listen(urls)
        await second.aclose()
        with pytest.raises(OSError, match="Address already in use"):
            await TcpNetwork().listen(urls)


@pytest.mark.parametrize("remedy", ["stop the program that listens there", "choose another address"])
async def test_following_the_remedy_for_an_address_in_use(remedy: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        urls = parse_urls(f"http://127.0.0.1:{other.getsockname()[1]}")
        with pytest.raises(OSError, match=f"Address already in use; .*{remedy}"):
            await TcpNetwork().listen(urls)
        if remedy.startswith("stop"):
            other.close()
        else:
            urls = parse_urls("http://127.0.0.1:0")
        (listener,) = await TcpNetwork().listen(urls)
        await listener.aclose()


async def test_a_duplicate_address_is_bound_once() -> None:
    network = TcpNetwork()
    (first,) = await network.listen(parse_urls("http://0.0.0.0:0"))
    assert isinstance(first, trio.SocketListener)
    port = first.socket.getsockname()[1]
    await first.aclose()
    once = parse_url(f"http://0.0.0.0:{port}")
    (listener,) = await network.listen((once, once, parse_url(f"http://[::]:{port}")))
    await listener.aclose()
    listeners = await network.listen((parse_url("http://127.0.0.1:0"),) * 2)
    assert len(listeners) == 2, "two URLs with port 0 must get separate listeners on ephemeral ports"
    for listener in listeners:
        await listener.aclose()


async def test_a_unix_listener_replaces_a_stale_socket_file_and_removes_the_file_on_close(socket_folder: Path) -> None:
    path = socket_folder / "etcd.sock"
    url = parse_url(f"unix://{path}")
    with socket.socket(socket.AF_UNIX) as killed:  # leaves its socket file behind
        killed.bind(str(path))
    (listener,) = await TcpNetwork().listen((url, url))
    async with listener:
        async with await TcpDialer().dial(str(url)) as ours, await listener.accept() as theirs:
            await ours.send_all(b"hello")
            assert await theirs.receive_some() == b"hello"
        with pytest.raises(OSError, match=f"listen {url}: ") as refusal:
            await TcpNetwork().listen((url,))
        assert refusal.value.errno == errno.EADDRINUSE
    assert not path.exists()


async def test_a_regular_file_at_the_socket_path_is_not_removed(socket_folder: Path) -> None:
    path = socket_folder / "etcd.sock"
    path.write_text("precious")
    for taken, number in ((path, errno.EADDRINUSE), (socket_folder / ("x" * 200), errno.ENAMETOOLONG)):
        with pytest.raises(OSError, match="listen unix://") as refusal:
            await TcpNetwork().listen((parse_url(f"unix://{taken}"),))
        assert refusal.value.errno == number
    assert path.read_text() == "precious"


async def test_a_port_in_use_is_reported_and_previously_bound_sockets_are_closed() -> None:
    network = TcpNetwork()
    (taken,) = await network.listen(parse_urls("http://127.0.0.1:0"))
    assert isinstance(taken, trio.SocketListener)
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        free_port = probe.getsockname()[1]
    free, port = parse_url(f"http://127.0.0.1:{free_port}"), taken.socket.getsockname()[1]
    async with taken:
        with pytest.raises(OSError, match=rf"listen http://127\.0\.0\.1:{port}: ") as refusal:
            await network.listen((free, parse_url(f"http://127.0.0.1:{port}")))
        assert refusal.value.errno == errno.EADDRINUSE
    (again,) = await network.listen((free,))
    await again.aclose()
