from types import SimpleNamespace

import pytest
import trio

from trioetcd.peer.errors import PeerFailure
from trioetcd.peer.prober import Prober, format_time, parse_time
from trioetcd.peer.status import ROUND_TRIP_BOUNDS_SECONDS, RoundTrips


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("1970-01-01T00:00:00Z", 0.0),
        ("2023-11-14T22:13:20.5Z", 1_700_000_000.5),
        ("2023-11-14T22:13:20.123456789Z", 1_700_000_000.123456),
        ("2023-11-14T23:13:20.25+01:00", 1_700_000_000.25),
    ],
)
def test_go_timestamps_are_parsed(text: str, seconds: float) -> None:
    assert parse_time(text) == pytest.approx(seconds, abs=1e-6)
    assert parse_time(format_time(seconds)) == pytest.approx(seconds, abs=1e-6)


def test_round_trip_times_are_counted_in_histogram_buckets() -> None:
    trips = RoundTrips().with_one(0.0001).with_one(0.00015).with_one(1000)
    assert (trips.counts[0], trips.counts[1], trips.counts[-1]) == (1, 1, 1)
    assert len(trips.counts) == len(ROUND_TRIP_BOUNDS_SECONDS) + 1


async def test_probes_measure_round_trip_time_and_clock_difference(autojump_clock, cluster) -> None:
    one, _ = await cluster.pair()
    await trio.sleep(5)
    [status] = one.transport.status().peers
    assert status.rtt_seconds == pytest.approx(0, abs=0.01)
    assert status.clock_difference_seconds == pytest.approx(0, abs=0.01)
    assert status.version == "3.5.1"
    before = sum(one.transport.counters()[0].round_trips.counts)
    await trio.sleep(40)
    assert sum(one.transport.counters()[0].round_trips.counts) == before + 10


async def test_clock_drift_and_recovery_are_each_logged_once(autojump_clock, cluster) -> None:
    one, two = await cluster.pair()
    two.clock_offset[0] = 3.0
    await trio.sleep(60)
    [status] = one.transport.status().peers
    assert status.clock_difference_seconds == pytest.approx(-3.0, abs=0.01)
    assert len(cluster.messages(1, "clock difference")) == 1
    two.clock_offset[0] = 0.0
    await trio.sleep(60)
    assert len(cluster.messages(1, "clock difference")) == 1
    assert len(cluster.messages(1, "back in sync")) == 1


@pytest.mark.parametrize("body", [b"", b"[]", b"{}", b'{"Now":5}', b'{"Now":"2023-11-14T22:13:20"}', b"[" * 4000])
async def test_an_invalid_probe_response_raises_a_peer_failure_error(body: bytes) -> None:
    class Connection:
        async def request(self, *_: object, **__: object) -> SimpleNamespace:
            return SimpleNamespace(status=200, body=body)

    prober = Prober(link=SimpleNamespace(headers=[]), wall_clock=lambda: 0.0, close_writers=list)
    with pytest.raises(PeerFailure, match="invalid probe response"):
        await prober._probe(Connection())


async def test_round_trip_time_smoothing_dampens_a_single_slow_probe(autojump_clock) -> None:
    class Connection:
        async def request(self, *_: object, **__: object) -> SimpleNamespace:
            await trio.sleep(delays.pop(0))
            return SimpleNamespace(status=200, headers={}, body=b'{"Now":"1970-01-01T00:00:00Z"}')

    delays = [0.008, 0.808, 0.108]
    link = SimpleNamespace(headers=[], rtt_seconds=None, counters=SimpleNamespace(round_trips=RoundTrips()))
    link.note_probe = lambda _: None
    prober = Prober(link=link, wall_clock=lambda: 0.0, close_writers=list)
    while delays:
        await prober._probe(Connection())
    assert link.rtt_seconds == pytest.approx(0.108)
    assert link.counters.round_trips.counts == RoundTrips().with_one(0.008).with_one(0.108).with_one(0.108).counts


async def test_a_down_peer_has_no_round_trip_time(autojump_clock, cluster) -> None:
    one, two = await cluster.pair()
    await trio.sleep(5)
    two.scope.cancel()
    await trio.sleep(10)
    [status] = one.transport.status().peers
    assert (status.active, status.rtt_seconds, status.clock_difference_seconds) == (False, None, None)
