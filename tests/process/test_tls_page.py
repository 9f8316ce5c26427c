"""Runs the commands in docs/TLS.md, renewing a cluster's certificates while clients write."""

from __future__ import annotations

import re
import shutil
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.page import Page
from tests.process.writer import Writer
from trioetcd.client import EtcdError, Tls
from trioetcd.client.blocking import Client, connect

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Page]:
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed: install Debian's openssl package")
    found = Page("TLS.md", tmp_path)
    yield found
    found.stop_all()


def commands(page: Page) -> list[str]:
    """Return the commands for three members, with client and peer TLS."""
    secured = [page.blocks("Client connections")[0], page.blocks("Peer connections")[0]]
    files = " ".join(re.findall(r"--\S+-(?:file|cn) \S+|--(?:cert|key)-file \S+", " ".join(secured)))
    three = page.blocks("Three members", of="OPERATING.md")[:3]
    return [f"{command.strip()} {files}".replace("http://", "https://") for command in three]


def is_served(client: Client) -> bool:
    """Return True if a client gets a response."""
    try:
        client.within(1.0).get("any")
    except (EtcdError, TimeoutError):
        return False
    return True


def test_the_documented_certificate_renewal_does_not_interrupt_client_writes(page: Page) -> None:
    page.run(page.blocks("Creating certificates")[0])
    serving = commands(page)
    tls = Tls(ca=page.folder / "ca.pem")
    urls = [re.findall(r"--listen-client-urls (\S+)", command)[0] for command in serving]
    addresses = [("127.0.0.1", int(url.rpartition(":")[2])) for url in urls]
    for command in serving:
        page.start(command)
    with connect(urls, tls=tls) as standing:
        page.wait_for(lambda: is_served(standing), "the first write to succeed")

        def write(key: str) -> None:
            """Write over both an existing connection and a new one."""
            standing.put(f"standing/{key}", "x")
            with connect(urls, tls=tls) as new:
                new.put(f"new/{key}", "x")

        with Writer(write) as writer:
            shown = {ssl.get_server_certificate(address) for address in addresses}
            page.run(page.blocks("Renewal")[0])
            renewed = (page.folder / "member.pem").read_text()
            assert renewed not in shown
            page.wait_for(
                lambda: {ssl.get_server_certificate(address) for address in addresses} == {renewed},
                "every member to present the renewed certificate",
            )
            before = len(writer.acknowledged)
            page.wait_for(lambda: len(writer.acknowledged) > before + 5, "more writes to succeed")
        assert writer.failures == []
        page.kill("m3")
        page.start(serving[2])  # the members accept each other's new certificates
        with connect(urls[2:], tls=tls) as restarted:
            page.wait_for(lambda: is_served(restarted), "the restarted member to serve requests")
            for kind in ("standing", "new"):
                found = {pair.key.decode() for pair in restarted.get(f"{kind}/", prefix=True).kvs}
                assert found >= {f"{kind}/{key}" for key in writer.acknowledged}
