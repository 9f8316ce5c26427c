"""Inputs that would outgrow the memory are served or refused, and no member is killed."""
# ruff: noqa: T201

from collections.abc import Callable
from itertools import count

from tests.harness.calls import call, status
from tests.harness.servers import Server, running
from tests.memory.buffers import FLAGS, LOADS, ON_ONE_MEMBER
from tests.memory.clients import CLIENTS
from tests.memory.filling import (
    JOBS,
    SECONDS_MAX,
    attempt,
    check_hashes,
    check_recovery,
    delete_all,
    first_events,
    puts,
    report,
    restart,
    revision_of,
    write,
)
from tests.memory.members import equal_members
from tests.memory.workloads import OPERATIONS

_ON_ONE_MEMBER = ON_ONE_MEMBER | CLIENTS.keys() - {"small-bursts"}
_FLAGS = FLAGS | {"history": ("--compact-when-full=false",)}
_KEYS_MIN = {256 << 20: 700_000, 1 << 30: 4_500_000}


def check_capacity(limit_bytes: int, flags: list[str]) -> None:
    """One member takes the promised number of keys, restarts, and deletes them all."""
    with equal_members(1, limit_bytes) as members:
        members[0].command = [*members[0].command, *flags]
        with running(*members):
            written = write(members[0], puts(b"jobs/", count()))
            report(f"Refused after {written:,} keys", members)
            assert written >= _KEYS_MIN.get(limit_bytes, 0)
            restart(members)
            delete_all(members, written)


def check_full(limit_bytes: int, names: list[str], flags: list[str]) -> None:
    for name in names:
        print(f"-- {name}", flush=True)
        with equal_members(1 if name in _ON_ONE_MEMBER else 3, limit_bytes) as members:
            for member in members:
                member.command = [*member.command, *_FLAGS.get(name, ()), *flags]
            with running(*members):
                INPUTS[name](members)


def _keys(members: list[Server], key_bytes: int = 32) -> None:
    size = min(OPERATIONS, 1_000_000 // key_bytes)
    written = write(members[0], puts(b"jobs/", count(), key_bytes=key_bytes), size)
    _restart_full(members, f"{written:,} keys")
    sorted_keys = attempt(members[0], "/v3/kv/range", JOBS | {"sort_target": "CREATE", "sort_order": "DESCEND"})
    report(f"A sort of them was {'served' if sorted_keys else 'refused'}", members)
    delete_all(members, written)
    again = write(members[0], puts(b"more/", count(), key_bytes=key_bytes), size)
    report(f"Refused again after {again:,} keys", members)
    assert again > 0.75 * written


def _lease(members: list[Server]) -> None:
    call(members[0], "/v3/lease/grant", {"ID": 7, "TTL": 3600})
    written = write(members[0], puts(b"jobs/", count(), lease=7))
    _restart_full(members, f"{written:,} keys of one lease")
    call(members[0], "/v3/lease/revoke", {"ID": 7}, seconds_max=SECONDS_MAX)
    check_recovery(members, "Revoked it")


def _history(members: list[Server]) -> None:
    written = write(members[0], puts(b"jobs/", (number % 100_000 for number in count())))
    _restart_full(members, f"{written:,} revisions")
    check_recovery(members, "Kept the keys")


def _responses(members: list[Server]) -> None:
    assert write(members[0], puts(b"jobs/", range(50_000), value_bytes=4096)) == 50_000
    for member in members:
        response = attempt(member, "/v3/kv/range", JOBS | {"sort_target": "VALUE", "sort_order": "ASCEND"})
        report(f"A sort of 200 MB by value was {'served' if response else 'refused'}", members)
    call(members[0], "/v3/kv/deleterange", JOBS, seconds_max=SECONDS_MAX)
    watch = JOBS | {"start_revision": revision_of(members[0])}
    for member in members:
        response = first_events(member, watch | {"prev_kv": True})
        report(f"A watch of their previous values: {response.get('cancel_reason', 'served')}", members)
        assert len(first_events(member, watch)["events"]) == 50_000
    check_hashes(members)


INPUTS: dict[str, Callable[[list[Server]], None]] = {
    "keys": _keys,
    "long-keys": lambda members: _keys(members, 1000),
    "huge-keys": lambda members: _keys(members, 500_000),
    "lease": _lease,
    "history": _history,
    "responses": _responses,
    **LOADS,
    **CLIENTS,
}


def _restart_full(members: list[Server], data: str) -> None:
    report(f"Refused after {data}", members)
    restart(members)
    report("Restarted after SIGKILL", members)
    assert attempt(members[0], "/v3/kv/put", {"key": "YQ=="}) is None
    assert any("memory is full" in error for member in members for error in status(member)["errors"])
