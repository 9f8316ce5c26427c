"""Renewing a certificate ends the warnings about it."""

from __future__ import annotations

import time

import pytest
import trio

from tests.net.tls.test_tls_expiry import CA, KeyPair, NamedFile, TlsConfig, issue_for_days, serving
from tests.node.maintenance.real_disks import Lines
from trioetcd.node.background.certificates import CertificateMonitor


@pytest.mark.parametrize(("days_left", "message"), [(10, "expires soon; renew it"), (-1, "has expired; renew it")])
async def test_the_warnings_stop_after_a_renewal(autojump_clock, nursery, tmp_path, days_left, message):
    files = issue_for_days(CA, tmp_path / "own", name="own", days=(-300, days_left))
    server, _ = serving(TlsConfig(own=KeyPair(*(NamedFile("own", one) for one in files))))
    log = Lines()
    await nursery.start(CertificateMonitor(read=server.expiries, wall_seconds=time.time, log=log.logger).run)
    await trio.sleep(600)
    assert len(log.having(message)) == 1
    issue_for_days(CA, tmp_path / "own", name="own", days=(-1, 365))
    await trio.sleep(25 * 3600)
    assert len(log.lines) == 1
