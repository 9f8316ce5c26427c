"""Receive windows that follow their link: the rule on a modeled link, and both of its users against `h2`."""

import math
from collections import deque
from random import Random

import h2.config
import h2.connection
import pytest

from tests.net.http2.rig import Clock, make_server
from trioetcd.net.http2 import ClientConnection, encode_block
from trioetcd.net.http2 import frames as f
from trioetcd.net.http2.windows import STEP_BYTES, ReceiveWindow, RoundTrip

MIB = 1 << 20
MBIT = 1e6 / 8
RTT = 0.1
FIELDS = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a"), (b":authority", b"x")]


class Link:
    """A sender that uses all of its credit immediately."""

    def __init__(self, rtt, *, first_rtt=None):
        self.clock, self._rtt = Clock(), rtt
        self.round_trip = RoundTrip(self.clock)
        self.clock.now += first_rtt or rtt
        self.round_trip.finish()
        self.window = ReceiveWindow(self.round_trip)
        self._sent_at = deque([self.clock.now] * (MIB // STEP_BYTES))
        self._busy_until = 0.0

    def carry(self, size, rate):
        """Return the outstanding credit after each step."""
        granted = []
        for _ in range(size // STEP_BYTES):
            self._busy_until = max(self._busy_until, self._sent_at.popleft()) + STEP_BYTES / rate
            self.clock.now = max(self.clock.now, self._busy_until + self._rtt / 2)
            self._sent_at += [self.clock.now + self._rtt / 2] * (self.window.consume(1) // STEP_BYTES)
            granted.append(len(self._sent_at) * STEP_BYTES)
        return granted


@pytest.mark.parametrize("rtt", [0.001, 0.04, 0.1, 0.3])
@pytest.mark.parametrize("mbit", [5, 20, 50, 100, 300, 10_000])
def test_a_window_fills_its_link_and_queues_about_one_round_trip(rtt, mbit):
    link, rate = Link(rtt), mbit * MBIT
    granted = link.carry(100 * MIB, rate)
    began = link.clock.now
    granted += link.carry(160 * MIB, rate)
    assert 160 * MIB / (link.clock.now - began) > 0.75 * min(rate, 16 * MIB / rtt)
    assert max(granted) <= min(max(MIB, 2 * rate * rtt + STEP_BYTES / 2), 16 * MIB)


def test_a_link_that_slows_down_gets_no_credit_until_it_has_used_the_excess():
    link = Link(RTT)
    assert link.carry(100 * MIB, math.inf)[-1] == 16 * MIB
    assert link.carry(15 * MIB, 5 * MBIT)[-1] == MIB
    assert set(link.carry(20 * MIB, 5 * MBIT)) == {MIB}
    assert link.carry(40 * MIB, math.inf)[-1] == 16 * MIB


@pytest.mark.parametrize("first_rtt", [0.04, 30])
def test_pauses_do_not_make_a_narrow_link_look_fast(first_rtt):
    link, random = Link(0.04, first_rtt=first_rtt), Random(0)
    for _ in range(200):
        link.clock.now += random.choice([0, 0, 1, 10])
        assert link.carry(STEP_BYTES, 5 * MBIT) == [MIB]


def test_only_the_first_acknowledgment_is_timed():
    link = Link(RTT)
    link.clock.now += 1
    link.round_trip.finish()
    assert link.round_trip.seconds == pytest.approx(RTT)


def fill(sender, stream_id, frame_bytes):
    """Send all that `h2` believes the windows to allow, and return its size."""
    total = sender.local_flow_control_window(stream_id)
    for start in range(0, total, frame_bytes):
        sender.send_data(stream_id, bytes(min(frame_bytes, total - start)))
    return total


class Download:
    """An endless streamed response."""

    def __init__(self, *, ends=True, is_first=False):
        self.clock = Clock()
        self.client = ClientConnection(self.clock)
        self.server = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        self.server.initiate_connection()
        for _ in range(1 if is_first else 2):  # the first request of a connection is sent in another way
            self.stream = self.client.open(encode_block(FIELDS), b"", ends=ends, is_fully_read=False)
        self.server.receive_data(self.client.take_output())
        self.server.send_headers(self.stream.id, [(b":status", b"200")])

    def wait(self, seconds, frame_bytes=16_000):
        self.server.receive_data(self.client.take_output())
        fill(self.server, self.stream.id, frame_bytes)
        self.clock.now += seconds
        self.client.receive(self.server.data_to_send())
        assert self.client.fault is None

    def transfer(self, seconds, frame_bytes=16_000):
        """Return how much the client has buffered after `seconds`, and consume it."""
        self.wait(seconds, frame_bytes)
        return sum(map(len, self.client.take(self.stream)))


class Upload:
    """As many requests as the connection's window admits."""

    def __init__(self):
        self.clock = Clock()
        self.server = make_server(clock=self.clock)
        self.client = h2.connection.H2Connection()
        self.client.initiate_connection()

    def transfer(self, seconds, frame_bytes):
        self.client.receive_data(self.server.take_output())
        total = 0
        while self.client.outbound_flow_control_window:
            stream_id = self.client.get_next_available_stream_id()
            self.client.send_headers(stream_id, FIELDS)
            total += fill(self.client, stream_id, frame_bytes)
            self.client.reset_stream(stream_id)
        data = self.client.data_to_send()
        self.clock.now += RTT
        for start in range(0, len(data), 1 << 16):
            self.server.receive(data[start : start + (1 << 16)])
            self.clock.now += (seconds - RTT) * (1 << 16) / len(data)
        assert self.server.fault is None
        return total


def test_a_slow_reader_buffers_one_mib():
    download = Download()
    assert {download.transfer(seconds) for seconds in [RTT, *[2 * RTT] * 5]} == {MIB}


@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize(("ends", "mibs"), [(True, [1, 1, 2, 4]), (False, [1, 1, 1, 1])])
def test_only_the_response_to_a_complete_request_gets_a_larger_window(ends, mibs, is_first):
    download = Download(ends=ends, is_first=is_first)
    assert [download.transfer(RTT) / MIB for _ in mibs] == mibs


def test_a_server_may_not_exceed_a_grown_window():
    download = Download()
    for _ in range(2):
        download.transfer(RTT)
    download.wait(RTT)
    download.client.receive(f.frame(f.DATA, 0, download.stream.id, b"x"))
    assert download.client.fault.code == f.ErrorCode.FLOW_CONTROL_ERROR


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("direction", [Download, Upload])
def test_h2_always_has_between_1_and_16_mib_of_credit_on_a_changing_link(direction, seed):
    link, random = direction(), Random(seed)
    times = [*[RTT] * 7, *random.choices([RTT, 1.5 * RTT, 3 * RTT, 30], k=10), 30, 30]
    sizes = [link.transfer(seconds, random.randint(10_000, f.FRAME_BYTES_MAX)) for seconds in times]
    assert (min(sizes), max(sizes), sizes[-1]) == (MIB, 16 * MIB, MIB)
