"""Renewing a certificate or a CRL ends the warnings about it."""

import math
import time
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from tests.harness.certificates import issue_for_days
from tests.net.tls.handshakes import CA, serving, shake
from tests.net.tls.matrix import IS_CA, LOCALHOST, Case, issue
from tests.net.tls.presenting import presenting
from tests.node.space.real_disks import Lines
from trioetcd.config.tls import KeyPair, NamedFile, TlsConfig
from trioetcd.net.tls.client import TlsClient
from trioetcd.net.tls.server import TlsServer
from trioetcd.node.background.certificates import CertificateMonitor

ROOT = issue("root", None, IS_CA)


def write_certificate(folder, days):
    return TlsConfig(
        own=KeyPair(*(NamedFile("own", one) for one in issue_for_days(CA, folder / "own", name="own", days=days)))
    )


def write_ca(folder, days):
    file = NamedFile("ca", folder / "ca.pem")
    file.path.write_text(issue("root", None, IS_CA, key=ROOT.key, days=days).pem)
    return replace(write_certificate(folder, (-1, 365)), trusted_ca=file)


def write_crl(folder, days):
    file = NamedFile("crl", folder / "crl")
    start, end = (datetime.now(UTC) + timedelta(days=one) for one in days)
    crl = x509.CertificateRevocationListBuilder(x509.Name([]), start, end).sign(ROOT.key, hashes.SHA256())
    file.path.write_bytes(crl.public_bytes(Encoding.PEM))
    return replace(write_ca(folder, (-1, 365)), revoked=file)


async def monitored(nursery, server):
    log = Lines()
    await nursery.start(CertificateMonitor(read=server.expiries, wall_seconds=time.time, log=log.logger).run)
    await trio.sleep(600)
    return log


@pytest.mark.parametrize("write", [write_certificate, write_ca, write_crl])
@pytest.mark.parametrize(("days_left", "message"), [(10, "expires soon; renew it"), (-1, "has expired; renew it")])
async def test_the_warnings_stop_after_a_renewal(autojump_clock, nursery, tmp_path, write, days_left, message):
    server, _ = serving(write(tmp_path, (-300, days_left)))
    log = await monitored(nursery, server)
    assert len(log.having(message)) == 1
    write(tmp_path, (-1, 365))
    await trio.sleep(25 * 3600)
    assert len(log.lines) == 1


async def test_the_warnings_stop_after_a_peer_has_renewed_its_certificate(mock_clock, nursery, tmp_path):
    async def connect(days):
        mock_clock.autojump_threshold = math.inf  # the handshake uses real sockets
        pair, _ = Case("", [issue("app", ROOT, LOCALHOST, days=days)], [], "").write(tmp_path)
        await (await shake(server, presenting(pair, server=False))).aclose()
        mock_clock.autojump_threshold = 0

    server, _ = serving(write_ca(tmp_path, (-1, 365)))
    await connect((-300, 10))
    log = await monitored(nursery, server)
    assert len(log.having("a peer's certificate expires soon; renew it")) == 1
    await connect((-1, 365))
    assert not any(one.is_due(time.time()) for one in server.expiries(time.time()))
    await trio.sleep(25 * 3600)
    assert len(log.lines) == 1


@pytest.mark.parametrize("side", ["listener", "dialer"])
async def test_a_renewed_certificate_is_used_only_once_it_is_valid(autojump_clock, tmp_path, monkeypatch, side):
    def days_left():
        (own,) = tls.expiries(now) if side == "listener" else tls.expiries()
        return round((own.expires_at - now) / 86_400)

    config, log, now = write_certificate(tmp_path, (-1, 100)), Lines(), time.time()
    tls = (
        TlsServer(config, endpoint="peer", log=log.logger) if side == "listener" else TlsClient(config, log=log.logger)
    )
    write_certificate(tmp_path, (30 / 86_400, 200))
    monkeypatch.setattr(time, "time", lambda: now + trio.current_time())
    assert days_left() == 100
    assert "is not valid until" in log.having("keeping the previous ones")[0]["error"]
    await trio.sleep(45)
    assert days_left() == 200


async def test_an_expired_certificate_does_not_replace_a_valid_one(tmp_path):
    log, now = Lines(), time.time()
    server = TlsServer(write_certificate(tmp_path, (-1, 100)), endpoint="peer", log=log.logger)
    write_certificate(tmp_path, (-300, -1))
    assert [one.expires_at > now for one in server.expiries(now)] == [True]
    assert "expired at" in log.having("keeping the previous ones")[0]["error"]


@pytest.mark.parametrize("is_renewal", [False, True])
async def test_a_premature_certificate_is_used_and_reported_if_no_valid_one_is_loaded(
    autojump_clock, nursery, tmp_path, is_renewal
):
    server, _ = serving(write_certificate(tmp_path, (-300, -1) if is_renewal else (1, 365)))
    write_certificate(tmp_path, (1, 365))
    log = await monitored(nursery, server)
    assert [line["level"] for line in log.lines] == ["error"]
    assert log.having("a certificate is not valid yet")
