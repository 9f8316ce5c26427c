"""Ordinary clients in numbers: readers neither kill a member nor stop its writes, and small bursts are accepted."""

import json
import socket
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from itertools import count
from random import Random

import h2.connection
import h2.events
from h2.settings import SettingCodes

from tests.frontend.grpc.rig import framed
from tests.harness.calls import call, wait_leader
from tests.harness.servers import Server, http_connection
from tests.memory.buffers import outcome_of, over_grpc, refusal
from tests.memory.filling import SECONDS_MAX, encoded, fill_to, puts, report, under, write
from trioetcd.api import messages as m

_CLIENTS = 200
_LISTED_BYTES = 15_000_000
_WINDOW_MAX = 2**31 - 1
_ROUNDS = count()
Finish = Callable[[], str]


def _begin_grpc(member: Server, method: str, request: object, stack: ExitStack) -> Finish:
    """Send a request. Its response is not read until the result is called."""
    sock = stack.enter_context(socket.create_connection(member.address, timeout=4 * SECONDS_MAX))
    connection, body = h2.connection.H2Connection(), framed(request)
    connection.initiate_connection()
    connection.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW_MAX, SettingCodes.MAX_FRAME_SIZE: 1 << 20})
    connection.increment_flow_control_window(_WINDOW_MAX - 65_535)
    head = {":method": "POST", ":scheme": "http", ":path": f"/etcdserverpb.KV/{method}", ":authority": "member"}
    connection.send_headers(1, [*head.items(), ("content-type", "application/grpc")])
    connection.max_inbound_frame_size = 1 << 20

    def receive() -> list[h2.events.Event]:
        data = sock.recv(1 << 20)
        assert data, "the member has closed the connection"
        return connection.receive_data(data)

    while body:
        if size := min(connection.local_flow_control_window(1), 16_384):
            connection.send_data(1, body[:size], end_stream=len(body) <= size)
            body = body[size:]
        else:
            receive()
        sock.sendall(connection.data_to_send())

    def finish() -> str:
        while True:
            for event in receive():
                if b"grpc-status" in (fields := dict(getattr(event, "headers", ()))):
                    return "served" if fields[b"grpc-status"] == b"0" else refusal(Exception(fields[b"grpc-message"]))

    return finish


def _begin_json(member: Server, request: dict[str, object], stack: ExitStack) -> Finish:
    connection = http_connection(member.http_address, tls=None, seconds_max=4 * SECONDS_MAX)
    stack.enter_context(closing(connection)).request("POST", "/v3/kv/range", json.dumps(request).encode())

    def finish() -> str:
        with connection.getresponse() as response:
            if response.status != 200:
                return refusal(Exception(response.read()))
            while response.read(1 << 20):
                pass
        return "served"

    return finish


def _assert_writable(member: Server) -> None:
    """New data makes the member measure its process, which the readers have grown."""
    assert write(member, puts(b"new%d/" % next(_ROUNDS), range(2000), key_bytes=1000)) == 2000
    assert "NOSPACE" not in member.log_path.read_text()


def _lists(members: list[Server], value_bytes: int, percent: int) -> None:
    """The clients stall while 2 MB of keys are written, and then all read as fast as they can."""
    (member,) = members
    keys = _LISTED_BYTES // (value_bytes + 32)
    assert write(member, puts(b"list/", range(keys), value_bytes=value_bytes), min(128, 10**6 // value_bytes)) == keys
    fill_to(members, percent)
    for protocol, begin in (
        ("gRPC", partial(_begin_grpc, member, "Range", m.RangeRequest(b"list/", b"list0"))),
        ("JSON", partial(_begin_json, member, under(b"list/"))),
    ):
        with ExitStack() as stack, ThreadPoolExecutor(_CLIENTS) as pool:
            finishes = [begin(stack) for _ in range(_CLIENTS)]
            last = begin(stack)()  # it has waited for the turns of the others
            _assert_writable(member)
            report(f"{_CLIENTS} lists of {keys:,} keys over {protocol} stall, and one more: {last}", members)
            outcomes = Counter(pool.map(lambda finish: finish(), finishes))
        report(f"They were read: {dict(outcomes)}", members)
        assert outcomes["served"]
    with ExitStack() as stack:
        assert begin(stack)() == "served"


def _refused_reads(members: list[Server]) -> None:
    (member,) = members
    assert write(member, puts(b"list/", range(50_000), value_bytes=4096)) == 50_000
    sort = under(b"list/") | {"sort_target": "VALUE", "sort_order": "ASCEND"}
    for percent in (23, 70):
        fill_to(members, percent)
        outcomes = Counter[str]()
        with ThreadPoolExecutor(1) as pool:
            for _ in range(5):
                reads = pool.submit(lambda: [outcome_of(member, "/v3/kv/range", sort) for _ in range(6)])
                _assert_writable(member)
                outcomes.update(reads.result())
        report(f"Sorts of 200 MB beside writes, from {percent}% of the quota: {dict(outcomes)}", members)


def _dense_requests(members: list[Server]) -> None:
    """The nested transaction is valid, and has 189,000 reads."""
    (member,) = members
    nested = m.TxnRequest(success=[m.RequestOp(request_range=m.RangeRequest(b"a"))] * 30)
    for width in (30, 30, 7):
        nested = m.TxnRequest(success=[m.RequestOp(request_txn=nested)] * width)
    for percent in (0, 80):
        fill_to(members, percent)
        outcomes = [outcome_of(member, "/v3/kv/txn", {"compare": [{}] * 1_000_000})]
        with ExitStack() as stack:
            outcomes += [_begin_grpc(member, "Txn", request, stack)() for request in (b"\n\0" * 1_000_000, nested)]
        _assert_writable(member)
        report(f"A million comparisons as JSON and over gRPC, and nested reads, at {percent}%: {outcomes}", members)


def _small_bursts(members: list[Server]) -> None:
    value = Random(0).randbytes(1_000_000)
    for percent, shapes in (
        (45, [(150, 100_000)]),
        (60, [(5, 1_000_000), (50, 100_000), (500, 10_000), (5000, 1000)]),
    ):
        fill_to(members, percent)
        leader = wait_leader(members)
        for tasks, size in shapes:
            for target in (leader, next(one for one in members if one is not leader)):
                outcomes = over_grpc([target], tasks, range(tasks), lambda one, _, n=size: one.put("a", value[:n]))
                if tasks <= 50:
                    put = partial(outcome_of, target, "/v3/kv/put")
                    with ThreadPoolExecutor(tasks) as pool:
                        outcomes.update(pool.map(put, [{"key": "YQ==", "value": encoded(value[:size])}] * tasks))
                report(f"{tasks} concurrent puts of {size:,} bytes at {percent}%: {dict(outcomes)}", members)
                assert outcomes.keys() == {"served"}
    call(members[0], "/v3/kv/range", {"key": "YQ==", "revision": 2}, seconds_max=SECONDS_MAX)  # no history is gone


CLIENTS: dict[str, Callable[[list[Server]], None]] = {
    "lists": partial(_lists, value_bytes=1000, percent=78),
    "lists-of-small-values": partial(_lists, value_bytes=100, percent=78),
    "lists-of-large-values": partial(_lists, value_bytes=990_000, percent=78),
    "lists-when-empty": partial(_lists, value_bytes=10_000, percent=0),
    "refused-reads": _refused_reads,
    "dense-requests": _dense_requests,
    "small-bursts": _small_bursts,
}
