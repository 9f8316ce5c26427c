"""Judges each cell of `connection_faults` by the client's promises, and compares it with earlier releases.

1. While an open connection serves calls, no failure of new ones costs a lease or fails a call. It delays a call by at
   most one request.
2. A slow call on a healthy member moves no watch whose connection still serves.
3. If a new connection reaches a healthy member, a frozen one costs one timed-out call and no lease.
4. When calls leave a frozen member, watches follow.
5. No write is sent twice, or on a connection that has been silent since it was suspected.
6. Dials, connections and pending renewals are bounded.
"""

import json
import re

import pytest

from tests.client.transport.connection_faults import CELLS, HARMLESS, RECORD, Cell, Result, run, score

EARLIER = json.loads(RECORD.read_text())
FROZEN = ("frozen", "relapse", "mute", "proxy", "blackhole")

EXCEPTIONS = {
    (2, r"json rotate overload (ok pooled open|limit calls open|limit calls stale|limit pooled open)"): (
        "Other dials take the balancer's turns, so three new connections miss the member of a JSON watch."
    ),
    (3, r"grpc again (frozen|relapse|mute|proxy) ok calls open"): (
        "The first new connection reaches the frozen member too, which costs a second call."
    ),
    (3, r"(grpc|json) single blackhole limit calls \w+"): (
        "The lease survives, but calls are refused until the member closes the dead connection. This one never does."
    ),
    (4, r"(grpc|json) single blackhole limit calls \w+"): "The watch is refused like the calls.",
    (4, r"json (single|three) blackhole ok (idle|calls) \w+"): (
        "A JSON watch stays if its member responds on another connection. Only TCP keepalive ends its own."
    ),
    (5, r"json single overload limit calls \w+"): (
        "The member has responded on another connection of the pool, but the write takes one that has a place."
    ),
}
"""The cells in which a promise does not hold, by its number."""

WORSE = {
    r"grpc again frozen ok calls open": "A head start and a dial that times out exceed the second call's deadline.",
    r"grpc single blackhole limit calls \w+": "0.7.0 lost the lease. Refused calls fail sooner, so more are made.",
    r"(grpc|json) single slowdisk limit calls open": "No write can succeed, and one that is refused fails sooner.",
    r"json single overload (refused|hangup|limit) pooled open": (
        "Every write times out, which closes its connection. Once the pool is used up, reads need new ones too."
    ),
    r"json rotate (overload limit|relapse ok) calls open": (
        "The checks of the watch take some of the balancer's turns, so other calls reach the member at fault."
    ),
    r"json three blackhole ok idle \w+": (
        "A stalled renewal used to move every watch. Now a JSON watch stays, because its member is healthy."
    ),
}
"""The cells with more lost leases, failed calls or stuck watches than on 0.7.0 or 0.8.0."""

REGRESSIONS = {
    "grpc single slowcall 503 calls open": "New connections that got a 503 cost the lease.",
    "json single slowcall 503 pooled open": "The same over JSON.",
    "grpc single slowcall limit calls open": "After one slow call under a limit, every write was refused.",
    "grpc single error hang calls open": "A write waited for a replacement that timed out.",
    "json healthy frozen ok calls open": "A JSON watch stayed at a frozen member that the calls had left.",
    "grpc single slowcall ok calls open": "One slow call moved a quiet watch, whose revision may be compacted.",
    "json three overload ok calls open": "An overload moved a watch from one endpoint to the next.",
    "grpc healthy relapse ok calls open": "Earlier slow calls delayed the next dial, so that a freeze cost the lease.",
    "grpc healthy cutoff ok idle stale": "A login stayed at a member that was cut off, which cost the lease.",
}


def broken_promises(cell: Cell, result: Result) -> set[int]:
    is_grpc, is_one_call = cell.wire == "grpc", cell.fault in ("slowcall", "error")
    # A JSON connection serves one call at a time, and closes if that call is cancelled.
    has_connection = cell.fault in HARMLESS and (is_grpc or (cell.load == "pooled" and cell.fault != "overload"))
    is_disturbed = is_one_call and (result.failed_calls > 1 or result.slowest_seconds > 0.02)
    can_leave = cell.fault == "blackhole" or cell.route != "single"
    is_frozen = cell.fault in FROZEN and can_leave
    # The watch takes the first JSON connection, so the calls of a rotating route never were at its member.
    have_calls_left = is_frozen and (is_grpc or cell.route != "rotate")
    # Without a connection, each call and renewal retries by itself.
    dials_max = 15 if is_grpc and cell.fault in HARMLESS else 70 if cell.fate == "ok" else 520
    connections_max = 4 + (cell.route == "three") if is_grpc else 16  # the lease keeps a spare to another endpoint
    verdicts = {
        1: has_connection and (result.is_lease_lost or is_disturbed),
        2: (is_one_call or cell.fault == "overload") and result.watch_moves > 0,
        3: (is_frozen and result.failed_calls > 1)
        or (cell.fault not in HARMLESS and can_leave and result.is_lease_lost),
        4: have_calls_left and result.watch_lag_seconds is None,
        5: result.repeated_writes or result.blind_writes,
        6: result.dials > dials_max
        or result.connections_max > connections_max
        or result.renewals_max > 6
        or result.leaked_connections,
    }
    return {number for number, is_broken in verdicts.items() if is_broken}


def judge(cell: Cell) -> list[str]:
    """Return how a cell differs from the tables. An entry that is no longer needed is a difference too."""
    result, problems = run(cell), []
    expected = {number for number, pattern in EXCEPTIONS if re.fullmatch(pattern, str(cell))}
    if (broken := broken_promises(cell, result)) != expected:
        problems.append(f"{cell} breaks the promises {broken}, not {expected}: {result}")
    is_worse = any(new > old for scores in EARLIER[str(cell)] for new, old in zip(score(result), scores, strict=True))
    if is_worse != any(re.fullmatch(pattern, str(cell)) for pattern in WORSE):
        problems.append(f"{cell} scores {score(result)}, and earlier releases {EARLIER[str(cell)]}")
    return problems


@pytest.mark.parametrize("name", REGRESSIONS)
def test_a_cell_that_has_failed_before(name):
    cell = Cell(*name.split())
    assert not broken_promises(cell, run(cell)), REGRESSIONS[name]


@pytest.mark.parametrize(("wire", "fault"), dict.fromkeys((cell.wire, cell.fault) for cell in CELLS))
def test_every_cell(wire, fault):
    problems = [problem for cell in CELLS if (cell.wire, cell.fault) == (wire, fault) for problem in judge(cell)]
    assert not problems, "\n".join(problems)


def test_the_tables_match_the_cells():
    names = [*map(str, CELLS)]
    assert [*EARLIER] == names, "run `python -m tests.client.transport.connection_faults --record`"
    assert set(REGRESSIONS) <= set(names)
    for pattern in (*WORSE, *(pattern for _, pattern in EXCEPTIONS)):
        assert any(re.fullmatch(pattern, name) for name in names), pattern
