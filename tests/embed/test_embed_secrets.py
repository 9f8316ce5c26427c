"""A host program that logs everything at DEBUG finds no token or password in its log."""

import base64
import logging
import os
import re
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from importlib import metadata
from pathlib import Path

import hpack
import pytest
from packaging.requirements import Requirement

from tests.client.flavors import FLAVORS
from tests.embed.flavors import EMBED
from tests.harness.servers import free_ports
from tests.tools.proxy.rig import create, proxied
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.testing.virtual import VirtualEtcd
from trioetcd.tools.backup.stores.bucket import Bucket

PASSWORD = "correct-horse-battery"
TOKEN = re.compile(r"(?<![A-Za-z])[A-Za-z]{16}\.\d+|eyJ[\w-]+\.[\w-]+\.")
"""A simple token or a JWT."""

LIBRARIES_THAT_LOG = {
    "hpack": "its decoder, encoder and table log headers, so we use only its static table and Huffman codec",
    "prometheus-client": "only its Graphite bridge, which we do not use",
    "structlog": "only what we pass to it",
    "trio": "errors of accept(), instruments and abandoned generators",
    "trio-websocket": "event types, sizes and protocol errors of peer handshakes, which carry no credentials",
}


@pytest.fixture(autouse=True)
def _log_everything(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)


def leaks(log: str, password: str) -> list[str]:
    forms = (password, base64.b64encode(f"root:{password}".encode()).decode())
    return [line for line in log.splitlines() if TOKEN.search(line) or any(form in line for form in forms)]


@pytest.mark.parametrize(("flavor", "tokens"), [("trio", "simple"), ("asyncio", "jwt"), ("blocking", "simple")])
def test_an_embedded_member_and_its_clients(
    flavor: str, tokens: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    if tokens == "jwt":
        (tmp_path / "key").write_text(PASSWORD * 2)
        tokens += f",sign-method=HS256,priv-key={tmp_path / 'key'}"

    async def test() -> None:
        async with EMBED[flavor](tmp_path / "data", listen_client_urls=url, auth_token=tokens, bcrypt_cost=4) as own:
            await own.call(m.AuthUserAddRequest(name="root", password=PASSWORD))
            await own.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
            await own.call(m.AuthEnableRequest())
            assert TOKEN.match((await own.call(m.AuthenticateRequest(name="root", password=PASSWORD))).token)
            with pytest.raises(EtcdError, match="authentication failed"):
                await own.call(m.AuthenticateRequest(name="root", password=PASSWORD + "!"))
            for transport in ("grpc", "json"):
                connect = FLAVORS[flavor].connect(url, credentials=("root", PASSWORD), transport=transport)
                async with connect as client, client.lock("l"), client.watch("k") as watch:
                    await client.put("k")
                    await anext(watch)
                    await client.call(m.AuthUserChangePasswordRequest(name="root", password=PASSWORD))
                    await client.put("k")  # its token is rejected, so it logs in again

    FLAVORS[flavor].run(test)
    assert "ready to serve" in caplog.text
    assert leaks(caplog.text, PASSWORD) == []


async def test_peers_and_the_proxy(autojump_clock: object, caplog: pytest.LogCaptureFixture) -> None:
    async with VirtualEtcd(3, auth=True).running() as etcd, proxied(etcd.cluster) as proxy:
        user, password = etcd.credentials
        token = (await proxy.call(m.AuthenticateRequest(name=user, password=password))).token
        await proxy.call(m.PutRequest(key=b"k"), token)
        async with proxy.stream(create(), token) as watch:
            assert (await watch.receive()).created
        async with etcd.connect((await etcd.leader() + 1) % 3) as follower:
            await follower.call(m.LeaseTimeToLiveRequest(ID=(await follower.lease_grant(60)).ID, keys=True))
    assert "trio-websocket" in caplog.text
    assert leaks(caplog.text + etcd.logs(), password) == []


def test_the_s3_library(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    tokens = []

    class FailingBucket(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            tokens.append(self.headers["x-amz-security-token"])
            self.send_error(503 if len(tokens) == 1 else 403)  # the library retries the first

    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"):
        monkeypatch.setenv(name, PASSWORD)
    with HTTPServer(("127.0.0.1", 0), FailingBucket) as server:
        monkeypatch.setenv("AWS_ENDPOINT", f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            with pytest.raises(OSError, match="403") as caught:
                Bucket("s3://backups").list()
        finally:
            server.shutdown()
    assert tokens == [PASSWORD] * 2
    assert leaks(caplog.text + str(caught.value), PASSWORD) == []


async def test_the_hosts_own_use_of_hpack_is_still_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with EMBED["trio"](tmp_path) as client:
        await client.put("k")
        hpack.Decoder().decode(b"\0\4name\5value")
    assert "(b'name', b'value')" in caplog.text


def dependencies(name: str, *extras: str) -> Iterator[str]:
    for needed in map(Requirement, metadata.requires(name) or ()):
        if needed.marker is None or any(needed.marker.evaluate({"extra": extra}) for extra in ("", *extras)):
            yield needed.name
            yield from dependencies(needed.name, *needed.extras)


def test_every_library_that_can_log_has_been_reviewed() -> None:
    """A compiled library that forwards its records to Python contains the name `getLogger` too."""
    found = {
        name
        for name in set(dependencies("trioetcd", "backup"))
        for file in metadata.files(name)
        if file.suffix in {".py", ".so"} and re.search(rb"getLogger|import logging|from logging ", file.read_binary())
    }
    assert found == LIBRARIES_THAT_LOG.keys()
