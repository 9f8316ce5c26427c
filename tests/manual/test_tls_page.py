"""Runs the commands in docs/TLS.md: three members get new certificates and a new CA while clients write."""

import re
import shutil
import socket
import ssl
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.programs import program
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import require
from tests.manual.page import Page
from tests.process.writer import Writer
from trioetcd.client import EtcdError, PermissionDenied, Tls
from trioetcd.client.blocking import Client, connect

pytestmark = pytest.mark.process

MEMBERS = ("m1", "m2", "m3")


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Page]:
    found = Page("TLS.md", tmp_path)
    yield found
    found.stop_all()


def commands(page: Page) -> list[str]:
    """Return the commands for three members with mutual TLS, each with its own copy of the files."""
    secured = [page.blocks("Client connections")[0], page.blocks("Peer connections")[0]]
    files = " ".join(re.findall(r"--\S+-(?:file|cn) \S+", " ".join(secured))) + " --trusted-ca-file certs/ca.pem"
    three = page.blocks("Three members", of="OPERATING.md")[:3]
    return [
        f"{command.strip()} {files}".replace("http://", "https://")
        .replace("certs/", f"{name}/")
        .replace("/m1.", f"/{name}.")
        for name, command in zip(MEMBERS, three, strict=True)
    ]


def presented(url: str, files: Path) -> str:
    """Return a member's certificate, after a request with the client certificate in `files`."""
    context = ssl.create_default_context(cafile=files / "ca.pem")
    context.load_cert_chain(files / "app.pem", files / "app.key")
    with (
        socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2])), timeout=60) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as secure,
    ):
        secure.sendall(b"GET /version HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        assert secure.recv(100).startswith(b"HTTP/1.1 200")
        return ssl.DER_cert_to_PEM_cert(secure.getpeercert(binary_form=True))


def is_served(client: Client) -> bool:
    """Return True if a client gets a response."""
    try:
        client.within(1.0).get("any")
    except EtcdError, TimeoutError:
        return False
    return True


def test_the_documented_clients_reach_the_documented_member(page: Page) -> None:
    require("curl")
    (page.folder / ".venv/bin/etcdctl").symlink_to(program("etcdctl"))
    url = page.environment.pop("ETCDCTL_ENDPOINTS")  # etcdctl refuses a flag together with its variable
    page.run(page.blocks("Creating certificates")[0])
    assert "certs/app.p12" in page.run(page.blocks("From a browser")[0])
    serve, clients = page.blocks("Client connections")
    page.start(serve)
    with connect([url], tls=Tls(ca=page.folder / "certs/ca.pem")) as client:
        page.wait_for(lambda: is_served(client), "the member to serve requests")
    assert page.run(clients).endswith("foo\nbar\n")
    (code,) = re.findall(r"^```python\n(.*?)^```$", (REPOSITORY / "docs/TLS.md").read_text(), re.MULTILINE | re.DOTALL)
    (page.folder / "example.py").write_text(page.here(code))
    assert "b'bar'" in page.run(f"{sys.executable} example.py")


def test_renewal_and_ca_replacement_fail_no_request(page: Page) -> None:
    page.run(page.blocks("Creating certificates")[0])
    page.run("trioetcd cert member m2.example.com --name m2; trioetcd cert member m3.example.com --name m3")
    certs, client = page.folder / "certs", page.folder / "app"
    for name in (*MEMBERS, "app", "previous"):
        shutil.copytree(certs, page.folder / name, ignore=shutil.ignore_patterns("ca.key"))
    serving = commands(page)
    tls = Tls(ca=client / "ca.pem", cert=client / "app.pem", key=client / "app.key")
    urls = [re.findall(r"--listen-client-urls (\S+)", command)[0] for command in serving]
    for command in serving:
        page.start(command)
    with connect(urls, tls=tls) as standing:
        for url in urls:
            with connect([url], tls=tls) as one:
                page.wait_for(lambda: is_served(one), "the member to serve requests")

        def write(key: str) -> None:
            """Write over an existing connection, and over a new one that has no other member to fail over to."""
            standing.put(f"standing/{key}", "x")
            with connect([urls[int(key) % 3]], tls=tls) as new:
                new.put(f"new/{key}", "x")

        def install(file: str) -> None:
            """Replace a file on one host at a time, with writes to every member in between."""
            for name in (*MEMBERS, "app"):
                shutil.copy(certs / file.format(name), page.folder / "staged").replace(
                    page.folder / name / file.format(name)
                )
                target = len(writer.acknowledged) + 4
                page.wait_for(lambda target=target: len(writer.acknowledged) >= target or writer.failures, "writes")
                assert writer.failures == []
                for url in urls:
                    presented(url, client)  # unlike the library, this does not retry

        def renew(command: str) -> None:
            before = {presented(url, client) for url in urls}
            page.run(command)
            install("{}.pem")
            after = [presented(url, client) for url in urls]
            assert after == [(certs / f"{name}.pem").read_text() for name in MEMBERS]
            assert before.isdisjoint(after)

        with Writer(write) as writer:
            renew(page.blocks("Renewal")[0])
            rotate, sign, retire = page.blocks("Replacing the CA")
            page.run(rotate)
            install("ca.pem")
            renew(sign)
            page.run(retire)
            install("ca.pem")
        assert writer.failures == []
    assert not any("rejected connection" in (page.folder / f"{name}.log").read_text() for name in MEMBERS)

    shutil.copy(certs / "ca.pem", page.folder / "previous")
    for url in urls:
        with pytest.raises((ssl.SSLError, ConnectionError)):
            presented(url, page.folder / "previous")
    page.kill("m3")
    page.start(serving[2])  # the members accept each other's new certificates
    with connect(urls[2:], tls=tls) as restarted:
        page.wait_for(lambda: is_served(restarted), "the restarted member to serve requests")
        for kind in ("standing", "new"):
            found = {pair.key.decode() for pair in restarted.get(f"{kind}/", prefix=True).kvs}
            assert found >= {f"{kind}/{key}" for key in writer.acknowledged}


def with_flags(command: str, **values: str) -> str:
    """Replace the values of a command's flags."""
    for name, value in values.items():
        command, count = re.subn(rf"(?<=--{name.replace('_', '-')} )\S+", value, command)
        assert count == 1
    return command


def flag(command: str, name: str) -> str:
    return re.findall(rf"--{name} (\S+)", command)[0]


def restart(page: Page, command: str, tls: Tls) -> None:
    """Restart a member, and wait until it serves a linearizable read on its last client URL."""
    process = page.members[flag(command, "name")]
    process.terminate()
    assert process.wait(60) == 0
    page.start(command)
    with connect([flag(command, "listen-client-urls").split(",")[-1]], tls=tls) as client:
        page.wait_for(lambda: is_served(client), "the restarted member to serve requests")


def test_a_running_cluster_moves_to_tls_and_accepts_writes_throughout(page: Page) -> None:
    page.run(page.blocks("Creating certificates")[0])
    page.run("trioetcd cert member m2.example.com --name m2; trioetcd cert member m3.example.com --name m3")
    certs = page.folder / "certs"
    for name in MEMBERS:
        (page.folder / name).symlink_to(certs)
    tls = Tls(ca=certs / "ca.pem", cert=certs / "app.pem", key=certs / "app.key")
    plain = page.blocks("Three members", of="OPERATING.md")[:3]
    for command in plain:
        page.start(command)
    for command in plain:
        page.wait_serving(command)
    old_urls = [flag(command, "listen-client-urls") for command in plain]
    new_urls = [page.here(f"https://127.0.0.1:{number}2379") for number in "456"]
    both = [
        with_flags(command, listen_client_urls=f"{old},{new}", advertise_client_urls=old)
        for command, old, new in zip(commands(page), old_urls, new_urls, strict=True)
    ]
    (update,) = page.blocks("Moving a running cluster to TLS")
    written = []

    def restart_and_write(command: str, client: Client) -> None:
        restart(page, command, tls)
        written.append(f"key/{len(written)}".encode())
        client.put(written[-1], "x")

    with connect(old_urls) as client:
        for command, before in zip(both, plain, strict=True):
            names = ("listen-peer-urls", "initial-advertise-peer-urls", "initial-cluster")
            restart_and_write(with_flags(command, **{name: flag(before, name) for name in names}), client)
        ids = {member.name: member.ID for member in client.member_list().members}
        for name, command in zip(MEMBERS, both, strict=True):
            page.environment["ID"] = f"{ids[name]:x}"
            page.run(with_flags(update, peer_urls=flag(command, "listen-peer-urls")))
            restart_and_write(command, client)
    with connect(new_urls, tls=tls) as client:
        for command, url in zip(both, new_urls, strict=True):
            restart_and_write(with_flags(command, listen_client_urls=url, advertise_client_urls=url), client)
        assert [pair.key for pair in client.get("key/", prefix=True).kvs] == written
        members = client.member_list().members
    assert {member.name: member.ID for member in members} == ids
    assert all(url.startswith("https://") for member in members for url in (*member.peerURLs, *member.clientURLs))


def test_leaked_keys_of_a_client_and_a_member_stop_working(page: Page) -> None:
    page.run(page.blocks("Creating certificates")[0] + "trioetcd cert client root")
    certs, leaked = page.folder / "certs", page.folder / "leaked"
    shutil.copytree(certs, leaked)
    (page.folder / "m1").symlink_to(certs)
    command = re.sub(r"--initial-cluster \S+", "--client-cert-auth", commands(page)[0])
    url, peer_url = flag(command, "listen-client-urls"), flag(command, "listen-peer-urls")
    root = Tls(ca=certs / "ca.pem", cert=certs / "root.pem", key=certs / "root.key")
    page.environment.update(ETCDCTL_ENDPOINTS=url, ETCDCTL_CACERT=str(root.ca))
    page.environment.update(ETCDCTL_CERT=str(root.cert), ETCDCTL_KEY=str(root.key))

    def as_pair(name: str, folder: Path) -> Path:
        """Return a folder in which `presented` finds the current CA, and this certificate as the client's."""
        pair = page.folder / f"{folder.name}-{name}"
        pair.mkdir(exist_ok=True)
        shutil.copy(certs / "ca.pem", pair)
        for suffix in ("pem", "key"):
            shutil.copy(folder / f"{name}.{suffix}", pair / f"app.{suffix}")
        return pair

    page.start(command)
    with connect([url], tls=root) as client:
        page.wait_for(lambda: is_served(client), "the member to serve requests")
    page.run("trioetcd user add root:secret; trioetcd user add app --no-password")
    page.run("trioetcd auth enable; trioetcd user grant-role app root")
    with connect([url], tls=Tls(ca=leaked / "ca.pem", cert=leaked / "app.pem", key=leaked / "app.key")) as thief:
        thief.put("key", "x")
        page.run("trioetcd user delete app")
        with pytest.raises(PermissionDenied):
            thief.get("key")

    rotate, sign, retire = page.blocks("Replacing the CA")
    (new_client,) = page.blocks("A leaked key")
    new_member = new_client.replace("client app", "member m1.example.com --name m1").replace("/app.", "/m1.")
    page.run(rotate + new_client + new_member + sign)
    for name, address in (("app", url), ("m1", peer_url)):
        presented(address, as_pair(name, leaked))
    page.run(retire)
    restart(page, command, root)
    for name, address in (("app", url), ("m1", peer_url)):
        assert (certs / f"{name}.key").read_bytes() != (leaked / f"{name}.key").read_bytes()
        presented(address, as_pair(name, certs))
        with pytest.raises((ssl.SSLError, ConnectionError)):
            presented(address, as_pair(name, leaked))
