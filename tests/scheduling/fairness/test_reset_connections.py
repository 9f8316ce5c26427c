"""The kernel forgets the address of a connection that was reset, but still delivers its data."""

import socket
import struct
from pathlib import Path

import pytest

from tests.harness.servers import free_ports
from tests.node.limits.limited import REFUSED
from trioetcd.client import EtcdError, connect
from trioetcd.embed import embed

PUT = b'POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 14\r\n\r\n{"key":"YQ=="}'


async def test_a_connection_that_is_reset_before_it_is_accepted_does_not_escape_a_block(tmp_path: Path) -> None:
    (file := tmp_path / "limits.yaml").write_text("addresses: {127.0.0.1: {blocked: true}}")
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    async with embed(
        tmp_path / "data", client_limits_file=file, listen_client_urls=url, advertise_client_urls=url
    ) as local:
        with socket.create_connection(("127.0.0.1", port)) as sock:  # without a checkpoint, so the member is too late
            sock.sendall(PUT)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        async with connect(url) as later:  # its response shows that the first connection has been handled
            with pytest.raises(EtcdError, match=REFUSED):
                await later.get("a")
        await local.put("b", "")  # applied after any earlier write
        assert (await local.get("a")).count == 0
