"""The check of a peer's source address against the names in its certificate."""

import socket
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio

from tests.net.sockets.name_server import NameServer
from trioetcd.net.tls import peer_address
from trioetcd.net.tls.certificate import Certificate


async def admits(remote: str, *hosts: str) -> bool:
    return await peer_address.may_connect_from(Certificate(b"", b"", "", hosts, (), frozenset()), remote)


@pytest.mark.parametrize(("start", "newline"), [("", "\n"), ("\ufeff", "\r\n")])
async def test_a_wildcard_san_is_matched_against_every_name_for_the_peer_ip_in_etc_hosts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, start: str, newline: str
) -> None:
    lines = ["10.0.0.1 pod.first pod.alias # pod.comment", "", "10.0.0.2 pod.other", "::ffff:10.0.0.1\tPOD.Second."]
    (tmp_path / "hosts").write_bytes((start + newline.join(lines)).encode())
    monkeypatch.setattr(peer_address, "HOSTS_FILE", tmp_path / "hosts")
    NameServer({})
    domains = ("first", "alias", "second", "comment", "other")
    assert [one for one in domains if await admits("10.0.0.1", f"*.{one}")] == ["first", "alias", "second"]


async def test_dns_lookups_of_the_names_in_a_peer_certificate_run_concurrently(autojump_clock) -> None:
    NameServer({"m5": ["10.0.0.5"]}, seconds=5)
    names = [f"m{number}" for number in range(6)]
    assert await admits("10.0.0.5", *names)
    assert trio.current_time() == 5
    assert not await admits("10.0.0.6", *names)


async def test_a_peer_is_still_admitted_by_its_ptr_record_during_a_dns_outage(
    autojump_clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    outcomes = [
        ("pod.peers.",),
        socket.gaierror(socket.EAI_AGAIN, "timeout"),
        socket.gaierror(socket.EAI_NONAME, "gone"),
    ]
    monkeypatch.setattr("trioetcd.net.sockets.dns_records.names_of", AsyncMock(side_effect=outcomes))
    NameServer({}).getnameinfo = AsyncMock(return_value=("pod.other", "0"))
    assert [await admits("10.0.0.1", "*.peers") for _ in outcomes] == [True, True, False]
