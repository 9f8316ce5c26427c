"""Bursts, snapshots, and all else that clients can make a member keep or build, in members that must not be killed."""

import json
import socket
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import count
from random import Random

import msgpack
import trio

from tests.harness.calls import call, wait_for, wait_leader
from tests.harness.servers import Server, ServerError, http_connection
from tests.memory.filling import (
    SECONDS_MAX,
    attempt,
    check_hashes,
    check_recovery,
    encoded,
    puts,
    report,
    restart,
    revision_of,
    under,
    wait_readable,
    write,
)
from tests.memory.workloads import OPERATIONS
from trioetcd.client import Client, EtcdError, connect
from trioetcd.config.layout import Layout
from trioetcd.storage.engine.leveldb import LevelEngine
from trioetcd.storage.mvcc.records import encode_record
from trioetcd.storage.mvcc.revision import MAIN_SHIFT, record_key
from trioetcd.storage.schema import LEASE_PREFIX, id_key

_BURSTS = ((64, 1_000_000), (64, 900_000), (64, 600_000), (160, 400_000), (1000, 100_000))
"""Tasks and value sizes. The values just below the allocator's mmap threshold leave the most holes in the heap."""
_NEARLY_FULL_KEYS = 680_000
_REFUSALS = ("too many requests", "too little free memory", "database space exceeded", "larger than max", "too many op")


def refusal(error: Exception) -> str:
    """Return the kind of a refusal, and raise any other error."""
    for text in _REFUSALS:
        if text in str(error):
            return text
    raise error


def outcome_of(member: Server, path: str, body: dict[str, object]) -> str:
    try:
        call(member, path, body, seconds_max=SECONDS_MAX)
    except ServerError as error:
        return refusal(error)
    return "served"


def over_grpc(
    targets: list[Server], tasks: int, numbers: Iterable[int], send: Callable[[Client, int], Awaitable[object]]
) -> Counter[str]:
    """Make a call for each number, from concurrent tasks with one connection to each target. Stop at NOSPACE."""
    outcomes, remaining = Counter[str](), iter(numbers)

    async def work(client: Client) -> None:
        for number in remaining:
            try:
                await send(client, number)
                outcomes["served"] += 1
            except EtcdError as error:
                outcomes[refusal(error)] += 1
                await trio.sleep(0.2)
            if outcomes["database space exceeded"]:
                return

    async def use(member: Server) -> None:
        async with connect(member.client_url, timeout=SECONDS_MAX) as client, trio.open_nursery() as nursery:
            for _ in range(tasks // len(targets)):
                nursery.start_soon(work, client)

    async def run() -> None:
        async with trio.open_nursery() as nursery:
            for member in targets:
                nursery.start_soon(use, member)

    trio.run(run)
    return outcomes


def _add_records(members: list[Server], records: list[tuple[bytes, bytes]]) -> None:
    """Write the same records into each stopped member's database, because requests would take minutes."""
    wait_readable(members)
    for member in members:
        assert member.stop() == 0
    for member in members:
        with closing(LevelEngine.open(Layout(member.data_dir).database, create=False)) as engine:
            for start in range(0, len(records), 10_000):
                engine.write(records[start : start + 10_000])
    for member in members:
        member.spawn()
    wait_readable(members)


def _nearly_fill(members: list[Server]) -> None:
    wait_readable(members)  # the first may not have applied the latest write
    first = revision_of(members[0]) + 1
    records = [
        (record_key(main << MAIN_SHIFT), encode_record(main, main, 1, 0, b"jobs/%027d" % main, b""))
        for main in range(first, first + _NEARLY_FULL_KEYS)
    ]
    _add_records(members, records)
    assert write(members[0], puts(b"more/", range(20_000))) == 20_000
    report(f"Stored {_NEARLY_FULL_KEYS + 20_000:,} keys", members)


def _wait_for_no_alarm(members: list[Server]) -> None:
    """A burst may lower the quota of a nearly full member, whose alarm must then end by itself."""
    for member in members:
        member.wait_ready(60)


def _burst(members: list[Server]) -> None:
    value = Random(0).randbytes(1_000_000)
    for where, targets in (("the leader", [wait_leader(members)]), ("all members", members)):
        for tasks, size in _BURSTS:
            outcomes = over_grpc(
                targets, tasks, range(3 * tasks), lambda client, n, size=size: client.put(f"{n % 64}", value[:size])
            )
            report(f"{tasks} concurrent puts of {size:,} bytes to {where} over gRPC: {dict(outcomes)}", members)
            assert outcomes["served"]
            _wait_for_no_alarm(members)
        for size in (600_000, len(value)):
            bodies = [{"key": "YQ==", "value": encoded(value[:size])}] * 192
            with ThreadPoolExecutor(64) as pool:
                outcomes = Counter(pool.map(outcome_of, targets * 192, ["/v3/kv/put"] * 192, bodies))
            report(f"64 concurrent puts of {size:,} bytes to {where} as JSON: {dict(outcomes)}", members)
            assert outcomes["served"]
            _wait_for_no_alarm(members)
    outcome = outcome_of(members[0], "/v3/kv/put", {"key": "YQ==", "value": "A" * 32_000_000})
    report(f"A request of 32 MB: {outcome}", members)
    outcomes = over_grpc(members[:1], 500, range(500), lambda client, _: client.get("a"))
    report(f"500 concurrent gets of 1 MB: {dict(outcomes)}", members)
    assert outcomes.keys() == {"served"}
    check_hashes(members)


def _burst_when_full(members: list[Server]) -> None:
    _nearly_fill(members)
    _burst(members)
    ranges = [{"request_range": under(b"jobs/") | {"keys_only": True}}] * 128
    report(
        f"A transaction that lists them 128 times: {outcome_of(members[0], '/v3/kv/txn', {'success': ranges})}", members
    )


def _install_snapshot(members: list[Server], follower: Server) -> None:
    """Make a follower miss more than the leader's WAL keeps. It must serve or refuse reads while it catches up."""
    leader, value = wait_leader(members), encoded(Random(0).randbytes(1_000_000))
    follower.kill()
    for _ in range(200):
        revision = call(leader, "/v3/kv/put", {"key": "YQ==", "value": value}, seconds_max=60)["header"]["revision"]
    call(leader, "/v3/kv/compaction", {"revision": revision, "physical": True}, seconds_max=SECONDS_MAX)
    call(leader, "/v3/kv/put", {"key": "YQ=="})  # at the compact revision, members report the hash from before it
    follower.spawn()
    refused, deadline = 0, time.monotonic() + SECONDS_MAX
    while "applied snapshot" not in follower.log_path.read_text():
        assert follower.exit_code() is None, f"the follower exited with {follower.exit_code()}"
        assert time.monotonic() < deadline, "the follower got no snapshot"
        try:
            assert call(follower, "/v3/kv/range", {"key": encoded(b"kept"), "serializable": True})["count"] == "1"
        except (OSError, ServerError) as error:  # it may still be starting
            refused += "installing a snapshot" in str(error)
        time.sleep(0.1)
    check_hashes(members)
    report(f"A follower installed a snapshot, and refused {refused} reads meanwhile", members)


def _snapshot(members: list[Server]) -> None:
    leader = wait_leader(members)
    call(leader, "/v3/kv/put", {"key": encoded(b"kept")})
    _nearly_fill(members)
    follower = next(one for one in members if one is not wait_leader(members))
    _install_snapshot(members, follower)


def _leases(members: list[Server]) -> None:
    call(members[0], "/v3/kv/put", {"key": encoded(b"kept")})
    for first, last in ((1, 20_000), (20_001, 630_000), (630_001, 671_000)):
        lease_ids = range((1 << 62) + first, (1 << 62) + last + 1)
        _add_records(members, [(id_key(LEASE_PREFIX, one), msgpack.packb((3600, 0))) for one in lease_ids])
        listed = [outcome_of(member, "/v3/lease/leases", {}) for member in members]
        hashed = [outcome_of(member, "/v3/maintenance/hash", {}) for member in members]
        report(f"{last:,} leases; lists: {listed}; hashes: {hashed}", members)
        if last == 20_000:
            assert {*listed, *hashed} == {"served"}
        elif last == 630_000:
            _install_snapshot(members, next(one for one in members if one is not wait_leader(members)))


def _lease_keys(members: list[Server]) -> None:
    call(members[0], "/v3/lease/grant", {"ID": 7, "TTL": 3600})
    written = write(members[0], puts(b"jobs/", count(), key_bytes=1000, lease=7))
    listed = [outcome_of(member, "/v3/lease/timetolive", {"ID": 7, "keys": True}) for member in members]
    report(f"Listing a lease's {written:,} keys of 1,000 bytes: {listed}", members)


def _expiry(members: list[Server], key_bytes: int = 1000, each: int = 256, large_id: int = 10**6) -> None:
    """A restart gives all leases the same deadline. One is a large deletion, and the highest ID expires first."""

    def have_expired() -> bool | None:
        return None if call(members[0], "/v3/lease/leases", {}, seconds_max=SECONDS_MAX).get("leases") else True

    leases = 0
    while attempt(members[0], "/v3/lease/grant", {"ID": (lease := leases + 1 if leases else large_id), "TTL": 40}):
        leases += 1
        keys = puts(b"%d/" % lease, range(each if leases > 1 else 9 * each), key_bytes=key_bytes, lease=lease)
        write(members[0], keys, min(each, OPERATIONS))
    restart(members)
    report(f"Refused after {leases:,} leases, each with {each} keys of {key_bytes:,} bytes", members)
    wait_for(have_expired, "the expiry", seconds_max=SECONDS_MAX, every=1)
    check_recovery(members, "They expired together")


def _open_watch(member: Server, requests: list[dict[str, object]], stack: ExitStack) -> Counter[str]:
    """Create watchers on a stream that stays open."""
    connection = stack.enter_context(closing(http_connection(member.http_address, tls=None, seconds_max=60)))
    connection.request("POST", "/v3/watch", "".join(json.dumps({"create_request": one}) for one in requests).encode())
    response = stack.enter_context(connection.getresponse())
    outcomes = Counter[str]()
    for _ in requests:
        line = response.readline().decode()
        outcomes["served" if "cancel" not in line and '"created"' in line else refusal(ServerError(line))] += 1
    return outcomes


def _watchers(members: list[Server]) -> None:
    for key_bytes, streams, each in ((32, 500, 1000), (500_000, 600, 1)):
        with ExitStack() as stack:
            outcomes = Counter[str]()
            for stream in range(streams):
                keys = [b"%0*d" % (key_bytes, stream * each + number) for number in range(each)]
                outcomes += _open_watch(members[0], [{"key": encoded(key)} for key in keys], stack)
                if len(outcomes) > 1:
                    break
            assert attempt(members[0], "/v3/kv/put", {"key": "YQ=="}), "watchers have stopped the writes"
            report(f"Watchers of keys of {key_bytes:,} bytes: {dict(outcomes)}", members)
        time.sleep(1)  # the member notices that the streams have closed
    with ExitStack() as stack:
        assert _open_watch(members[0], [{"key": "YQ=="}] * 1000, stack) == {"served": 1000}


def _streams(members: list[Server]) -> None:
    (member,) = members
    with ExitStack() as stack:
        opened = next(n for n in count() if _open_watch(member, [{"key": "YQ=="}], stack) != {"served": 1})
        assert attempt(member, "/v3/kv/put", {"key": "YQ=="}), "streams have stopped the writes"
        assert "result" in call(member, "/v3/lease/keepalive", {"ID": 7})
        report(f"Refused after {opened:,} watch streams", members)


def _connections(members: list[Server]) -> None:
    with ExitStack() as stack:
        for _ in range(19_000):
            connection = stack.enter_context(socket.create_connection(members[0].address, timeout=60))
            connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0")
            assert connection.recv(1)
        assert attempt(members[0], "/v3/kv/put", {"key": "YQ=="})
        report("Opened 19,000 gRPC connections, and left them idle", members)


def _accounts(members: list[Server]) -> None:
    for added in range(400):
        outcome = outcome_of(members[0], "/v3/auth/role/add", {"name": f"{added}".ljust(1_000_000)})
        if outcome != "served":
            break
    listed = outcome_of(members[0], "/v3/auth/role/list", {})
    report(f"{outcome} after {added} roles with names of 1 MB; their list: {listed}", members)
    for number in range(2):
        call(members[0], "/v3/auth/role/delete", {"role": f"{number}".ljust(1_000_000)})
    call(members[0], "/v3/auth/role/add", {"name": "reader"})
    restart(members)


def _v2_call(member: Server, method: str, path: str, value: str = "") -> bool:
    with closing(http_connection(member.http_address, tls=None, seconds_max=SECONDS_MAX)) as connection:
        form = {"Content-Type": "application/x-www-form-urlencoded"}
        connection.request(method, f"/v2/keys/{path}", f"value={value}" if value else None, form)
        response = connection.getresponse()
        content = response.read()
    assert response.status < 300 or b"database space exceeded" in content, content[:300]
    return response.status < 300


def _v2(members: list[Server]) -> None:
    (member,) = members
    assert all(_v2_call(member, "PUT", "one", "v" * 1_000_000) for _ in range(400))
    report("Overwrote a v2 key of 1 MB 400 times", members)
    for name, path, value in (("values of 100 KB", "", "v" * 100_000), ("paths of 900 parts", "/d" * 900, "v")):
        written = next(number for number in count() if not _v2_call(member, "PUT", f"all/{number}{path}", value))
        assert _v2_call(member, "HEAD", "all?recursive=true" if not path else "all")
        report(f"Refused after {written:,} v2 keys with {name}", members)
        restart(members)
        assert _v2_call(member, "DELETE", "all?recursive=true")
        member.wait_ready(SECONDS_MAX)
        report("Deleted them, and the alarm has ended", members)


_SHORT_WAL = ("--log-level=info", "--max-wals=2")
LOADS: dict[str, Callable[[list[Server]], None]] = {
    "burst": _burst,
    "burst-when-full": _burst_when_full,
    "snapshot": _snapshot,
    "leases": _leases,
    "lease-keys": _lease_keys,
    "expiry": _expiry,
    "expiry-huge-keys": lambda members: _expiry(members, 500_000, 1),
    "expiry-large-last": lambda members: _expiry(members, 500_000, 1, large_id=1),
    "watchers": _watchers,
    "streams": _streams,
    "connections": _connections,
    "accounts": _accounts,
    "v2": _v2,
}
FLAGS = {"snapshot": _SHORT_WAL, "leases": _SHORT_WAL, "v2": ("--enable-v2",)}
ON_ONE_MEMBER = frozenset(
    {"expiry", "expiry-huge-keys", "expiry-large-last", "watchers", "streams", "connections", "accounts", "v2"}
)
