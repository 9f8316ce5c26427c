"""Measures a peer's round-trip time and clock offset every four seconds."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final

import trio

from trioetcd.net.http11 import ClientConnection
from trioetcd.peer.errors import PeerFailure
from trioetcd.peer.link import Link

PROBE_SECONDS: Final = 4.0
CLOCK_DIFFERENCE_WARN_SECONDS: Final = 1.0
_SAMPLE_WEIGHT: Final = 0.125  # in the smoothed round-trip time, as in etcd and TCP (RFC 6298)
_RESPONSE_BYTES_MAX: Final = 4096
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Prober:
    """Updates a link's `rtt_seconds` and `clock_difference_seconds`. `wall_clock` returns Unix time.

    The round-trip time is smoothed, so that one slow probe does not trigger an alert on its 99th percentile.

    The difference is local time minus peer time, corrected by half a round trip. Drift above one second is logged when
    it starts and when it clears, because it can affect expiry times.
    """

    def __init__(self, *, link: Link, wall_clock: Callable[[], float]) -> None:
        self._link = link
        self._wall_clock = wall_clock
        self._clock_differs = False

    async def run(self) -> None:
        """Probe until cancelled. Failures are not logged here because the streams already report them."""
        while True:
            try:
                async with self._link.connection() as connection:
                    while connection.reusable:
                        await self._probe(connection)
                        await trio.sleep(PROBE_SECONDS)
            except PeerFailure:
                self._link.rtt_seconds = None
                self._link.clock_difference_seconds = None
                await trio.sleep(PROBE_SECONDS)

    async def _probe(self, connection: ClientConnection) -> None:
        start = trio.current_time()
        response = await connection.request("GET", "/raft/probing", response_bytes_max=_RESPONSE_BYTES_MAX)
        rtt = trio.current_time() - start
        now = self._wall_clock()
        try:
            body = json.loads(response.body)
            peer_time = parse_time(body["Now"])
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
            raise PeerFailure(f"invalid probe response (status {response.status})") from error
        link = self._link
        previous = rtt if link.rtt_seconds is None else link.rtt_seconds
        link.rtt_seconds = previous + _SAMPLE_WEIGHT * (rtt - previous)
        link.counters.round_trips = link.counters.round_trips.with_one(link.rtt_seconds)
        link.clock_difference_seconds = now - peer_time - rtt / 2
        self._check_drift(link.clock_difference_seconds)

    def _check_drift(self, difference: float) -> None:
        differs = abs(difference) > CLOCK_DIFFERENCE_WARN_SECONDS
        if differs == self._clock_differs:
            return
        self._clock_differs = differs
        if differs:
            self._link.log.warning(
                "the clock difference from a peer is too high: synchronize the members' clocks",
                clock_difference_seconds=round(difference, 3),
            )
        else:
            self._link.log.info("a peer's clock is back in sync")


def format_time(seconds: float) -> str:
    """Format a Unix timestamp, for example as `2026-11-21T08:58:18.011000Z`."""
    return (_EPOCH + timedelta(seconds=seconds)).isoformat().replace("+00:00", "Z")


def parse_time(text: str) -> float:
    """Parse an RFC 3339 time into a Unix timestamp with microsecond precision, or raise `ValueError`."""
    head, dot, rest = text.partition(".")
    digits = len(rest) - len(rest.lstrip("0123456789"))
    if dot:
        text = f"{head}.{rest[: min(digits, 6)]:0<6}{rest[digits:]}"
    return (datetime.fromisoformat(text) - _EPOCH).total_seconds()
