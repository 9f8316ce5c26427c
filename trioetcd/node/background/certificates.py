"""Warns before certificates expire.

Established connections outlive their certificates, so an expired one would otherwise go unnoticed until a restart.
"""

from collections.abc import Callable, Sequence
from typing import Final

import trio

from trioetcd.log import Logger, Throttle
from trioetcd.metrics import ProcessMetrics
from trioetcd.net.tls.expiry import DAY_SECONDS, Expiry, format_time

CHECK_INTERVAL_SECONDS: Final = 10.0
_SUBJECTS: Final = {"certificate": "a certificate", "ca": "a CA certificate", "crl": "a CRL"}


class CertificateMonitor:
    """Logs each overdue certificate daily, and hourly once it has expired. `read` takes the current Unix time."""

    def __init__(
        self, *, read: Callable[[float], Sequence[Expiry]], wall_seconds: Callable[[], float], log: Logger
    ) -> None:
        self._read = read
        self._wall_seconds = wall_seconds
        self._log = log
        self._daily = Throttle(interval_seconds=DAY_SECONDS, clock=trio.current_time)
        self._hourly = Throttle(interval_seconds=3600, clock=trio.current_time)
        self.expiries: Sequence[Expiry] = ()
        """The result of the last check."""

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Check immediately and then periodically, until cancelled. Returns if the member does not use TLS."""
        self._check()
        task_status.started()
        while self.expiries:
            await trio.sleep(CHECK_INTERVAL_SECONDS)
            self._check()

    def most_urgent(self) -> dict[str, object] | None:
        """Describe the first overdue certificate, or else the member's own that expires first, for the dashboard."""
        now = self._wall_seconds()
        candidates = [one for one in self.expiries if one.kind != "presented" or one.is_due(now)]
        if not candidates:
            return None
        first = min(candidates, key=lambda one: (not one.is_due(now), one.expires_at))
        return {**first._asdict(), "is_due": first.is_due(now), "seconds_left": first.expires_at - now}

    def metrics(self) -> ProcessMetrics:
        """Return the result of the last check, in the certificate fields of `ProcessMetrics`."""
        # Metrics need no login, so they do not name clients. Among equal labels, the earliest expiry comes last.
        series: dict[tuple[str, ...], Expiry] = {
            (one.endpoint, one.kind, *(("", "") if one.kind == "presented" else (one.name, one.serial))): one
            for one in sorted(self.expiries, key=lambda one: -one.expires_at)
        }
        return ProcessMetrics(
            certificate_expiries={labels: one.expires_at for labels, one in series.items()},
            certificate_lifetimes_seconds={labels: one.lifetime_seconds for labels, one in series.items()},
        )

    def _check(self) -> None:
        now = self._wall_seconds()
        self.expiries = self._read(now)
        for one in self.expiries:
            if one.kind == "certificate" and now < one.starts_at:
                self._report_premature(one)
            elif one.is_due(now):
                self._report(one, has_expired=one.expires_at <= now)

    def _report_premature(self, expiry: Expiry) -> None:
        if self._hourly.admit((expiry.source, expiry.serial)) is not None:
            self._log.error(
                "a certificate is not valid yet; check the clocks of this host and of its issuer",
                file=expiry.source,
                name=expiry.name,
                starts=format_time(expiry.starts_at),
            )

    def _report(self, expiry: Expiry, *, has_expired: bool) -> None:
        # Both endpoints often share their files.
        key = (expiry.kind, expiry.source, expiry.serial, expiry.expires_at)
        if (self._hourly if has_expired else self._daily).admit(key) is None:
            return
        subject = _SUBJECTS.get(expiry.kind, f"a {expiry.endpoint}'s certificate")
        fields = {
            "remote_addr" if expiry.kind == "presented" else "file": expiry.source,
            "name": expiry.name,
            "serial": expiry.serial,
            "expires": format_time(expiry.expires_at),
        }
        if has_expired:
            self._log.error(f"{subject} has expired; renew it", **fields)
        else:
            self._log.warning(f"{subject} expires soon; renew it", **fields)
