"""Which validity periods a member reports, and when it warns about them."""

import ssl
import subprocess
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import structlog
import trio
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from prometheus_client.parser import text_string_to_metric_families
from structlog.testing import LogCapture

from tests.harness.certificates import issue_for_days
from tests.harness.servers import free_ports
from tests.harness.wire import Connection
from tests.net.tls.authority import connected
from tests.net.tls.handshakes import CA, revocation_list, serving, shake
from trioetcd.cli.client_tls import client_tls
from trioetcd.client.transport.secure import SecureConnector
from trioetcd.config.tls import KeyPair, NamedFile, TlsConfig
from trioetcd.net.sockets import take_socket
from trioetcd.net.tls.certificate import Certificate, parse_certificate
from trioetcd.net.tls.expiry import DAY_SECONDS, RECENT_MAX, Expiry, PresentedCertificates
from trioetcd.node.background.certificates import CertificateMonitor
from trioetcd.testing.server import MemoryServer


def parsed(folder: Path, name: str, days: tuple[float, float]) -> Certificate:
    file, _ = issue_for_days(CA, folder / name, name=name, days=days)
    return parse_certificate(ssl.PEM_cert_to_DER_cert(file.read_text()))


def names(presented: PresentedCertificates) -> list[str]:
    return [one.name for one in presented.most_urgent(time.time())]


async def test_a_listener_reports_the_files_that_it_has_loaded_and_its_clients(tmp_path: Path) -> None:
    def days_left() -> dict[str, int]:
        return {one.kind: round((one.expires_at - time.time()) / DAY_SECONDS) for one in server.expiries(time.time())}

    own = issue_for_days(CA, tmp_path / "own", name="own", days=(-1, 100))
    ca, crl = NamedFile("ca", tmp_path / "ca.pem"), NamedFile("crl", tmp_path / "crl")
    CA.cert_pem.write_to_path(ca.path)
    crl.path.write_bytes(revocation_list().public_bytes(Encoding.DER))
    server, lines = serving(TlsConfig(own=KeyPair(*(NamedFile("own", one) for one in own)), trusted_ca=ca, revoked=crl))
    (authority,) = (one for one in server.expiries(0) if one.kind == "ca")
    reference = x509.load_pem_x509_certificate(CA.cert_pem.bytes())  # it starts before 2050 and ends after
    assert authority[-3:] == (
        f"{reference.serial_number:x}",
        reference.not_valid_before_utc.timestamp(),
        reference.not_valid_after_utc.timestamp(),
    )

    context = ssl.create_default_context(cafile=ca.path)
    context.load_cert_chain(*issue_for_days(CA, tmp_path / "app", name="app", days=(-1, 50)))
    stream = await shake(server, context)
    await stream.aclose()
    assert days_left().items() >= {"certificate": 100, "crl": 1, "presented": 50}.items()

    issue_for_days(CA, tmp_path / "own", name="own", days=(-1, 200))
    assert days_left()["certificate"] == 200
    other, _ = issue_for_days(CA, tmp_path / "other", name="own", days=(-1, 300))
    other.replace(own[0])  # without its key
    assert days_left()["certificate"] == 200
    assert "failed to reload TLS files" in lines.text


@pytest.mark.parametrize("skips_verify", [False, True])
@pytest.mark.parametrize(("first_day", "presented"), [(1, "old"), (-1, "new")])
async def test_the_client_presents_a_renewed_certificate_once_it_is_valid(tmp_path, skips_verify, first_day, presented):
    own, ca = issue_for_days(CA, tmp_path / "own", name="own", days=(-1, 100)), NamedFile("ca", tmp_path / "ca.pem")
    CA.cert_pem.write_to_path(ca.path)
    server, _ = serving(TlsConfig(own=KeyPair(*(NamedFile("own", one) for one in own)), trusted_ca=ca))
    cert, key = issue_for_days(CA, tmp_path / "app", name="old", days=(-1, 50))
    connector = SecureConnector(client_tls(*map(str, (ca.path, cert, key)), skips_verify=skips_verify), has_grpc=False)
    issue_for_days(CA, tmp_path / "app", name="new", days=(first_day, 50))
    dialed, accepted = await connected()
    async with trio.open_nursery() as nursery:

        async def accept() -> None:
            await trio.aclose_forcefully(await server.secure(accepted))

        nursery.start_soon(accept)
        stream = await connector.secure(take_socket(dialed), "localhost")
    await trio.aclose_forcefully(stream)
    assert [one.name for one in server.expiries(time.time()) if one.kind == "presented"] == [presented]


async def test_a_presented_certificate_counts_until_it_is_renewed_or_unused(autojump_clock, tmp_path: Path) -> None:
    presented = PresentedCertificates("client")
    old, other = parsed(tmp_path, "app", (-300, 10)), parsed(tmp_path, "other", (-300, 50))
    connections = [presented.note(old, "10.0.0.1"), presented.note(other, "10.0.0.1")]
    presented.note(old, "10.0.0.2")
    renewed = parse_certificate(ssl.PEM_cert_to_DER_cert((tmp_path / "other.pem").read_text()))
    presented.note(old._replace(validity=renewed.validity, common_name="renewed"), "10.0.0.1")
    assert [one.source for one in presented.most_urgent(time.time())] == ["10.0.0.2"]
    await trio.sleep(DAY_SECONDS + 1)
    assert names(presented) == ["renewed"]
    connections.pop(0)
    assert names(presented) == ["other"]
    connections.clear()
    assert names(presented) == []


async def test_a_short_lived_certificate_neither_hides_others_nor_lingers(autojump_clock, tmp_path: Path) -> None:
    presented = PresentedCertificates("client")
    connections = [presented.note(parsed(tmp_path, "daily", (-0.5, 0.5)), "10.0.0.1")]
    assert names(presented) == ["daily"]
    connections.append(presented.note(parsed(tmp_path, "yearly", (-355, 10)), "10.0.0.1"))
    assert names(presented) == ["yearly"]
    await trio.sleep(DAY_SECONDS + 1)
    connections.pop()
    assert names(presented) == []


async def test_the_record_of_closed_connections_is_bounded(tmp_path: Path) -> None:
    presented = PresentedCertificates("client")
    presented.note(parsed(tmp_path, "first", (-300, 10)), "")
    later = parsed(tmp_path, "later", (-300, 50))
    for number in range(RECENT_MAX):
        assert number % 512 or names(presented) == ["first"]
        presented.note(later, f"address {number}")
    assert names(presented) == ["later"]


@pytest.mark.parametrize(
    ("kind", "subject"), [("certificate", "a certificate"), ("crl", "a CRL"), ("presented", "a peer's certificate")]
)
async def test_warnings_start_30_days_before_the_expiry(autojump_clock, nursery, kind, subject: str) -> None:
    capture, now = LogCapture(), [0.0]
    expiry = Expiry("peer", kind, "source", "m1", "1f", 0, 365 * DAY_SECONDS)
    log = structlog.wrap_logger(None, processors=[capture])
    await nursery.start(CertificateMonitor(read=lambda _: [expiry], wall_seconds=lambda: now[0], log=log).run)
    for day in (334.9, 335.1, 365.1):
        now[0] = day * DAY_SECONDS
        await trio.sleep(5000)
    assert [(one["log_level"], one["event"]) for one in capture.entries] == [
        ("warning", f"{subject} expires soon; renew it"),
        *[("error", f"{subject} has expired; renew it")] * 2,
    ]
    assert capture.entries[0]["expires"] == "1971-01-01T00:00:00Z"


@pytest.mark.process
def test_the_grpc_proxy_warns_about_its_certificate_and_exports_its_expiry(tmp_path: Path) -> None:
    file, key = issue_for_days(CA, tmp_path / "proxy", name="proxy", days=(-345, 20))
    port, metrics_port = free_ports(2)
    command = [sys.executable, "-m", "trioetcd", "grpc-proxy", "start", f"--cert-file={file}", f"--key-file={key}"]
    command += [f"--listen-addr=127.0.0.1:{port}", f"--metrics-addr=http://127.0.0.1:{metrics_port}"]
    with (
        MemoryServer() as server,
        subprocess.Popen([*command, f"--endpoints={server.endpoints[0]}"], stderr=subprocess.PIPE) as process,
    ):
        try:
            assert b"a certificate expires soon" in process.stderr.readline()
            with Connection(("127.0.0.1", metrics_port)) as connection:
                text = connection.request("GET", "/proxy/metrics").body.decode()
        finally:
            process.kill()
    samples = {one.name: one for family in text_string_to_metric_families(text) for one in family.samples}
    certificate = x509.load_pem_x509_certificate(file.read_bytes())
    expiry = samples["trioetcd_certificate_expiry_timestamp_seconds"]
    serial = f"{certificate.serial_number:x}"
    assert expiry.labels == {"endpoint": "client", "kind": "certificate", "name": "proxy", "serial": serial}
    assert expiry.value == certificate.not_valid_after_utc.timestamp()
    assert samples["trioetcd_certificate_lifetime_seconds"].value == pytest.approx(365 * DAY_SECONDS, abs=60)


@pytest.mark.process
def test_the_grpc_proxy_exports_the_expiry_of_the_files_that_it_uses_for_members(tmp_path: Path) -> None:
    now = datetime.now(UTC)
    leaf = CA.issue_cert("localhost", not_before=now - timedelta(days=345), not_after=now + timedelta(days=20))
    file, ca = tmp_path / "proxy.pem", tmp_path / "ca.pem"
    file.write_text(leaf.private_key_and_cert_chain_pem.bytes().decode(), encoding="utf-16")
    CA.cert_pem.write_to_path(ca)
    port, metrics_port, member_port = free_ports(3)
    command = [sys.executable, "-m", "trioetcd", "grpc-proxy", "start", f"--cert={file}", f"--key={file}"]
    command += [f"--listen-addr=127.0.0.1:{port}", f"--metrics-addr=http://127.0.0.1:{metrics_port}"]
    command += [f"--cacert={ca}", f"--endpoints=https://127.0.0.1:{member_port}"]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as process:
        try:
            assert b"a certificate expires soon" in process.stderr.readline()
            with Connection(("127.0.0.1", metrics_port)) as connection:
                text = connection.request("GET", "/proxy/metrics").body.decode()
        finally:
            process.kill()
    expiries = {
        (one.labels["endpoint"], one.labels["kind"]): one.value
        for family in text_string_to_metric_families(text)
        for one in family.samples
        if one.name == "trioetcd_certificate_expiry_timestamp_seconds"
    }
    assert expiries.keys() == {("upstream", "certificate"), ("upstream", "ca")}
    assert expiries["upstream", "certificate"] == pytest.approx((now + timedelta(days=20)).timestamp(), abs=1)
