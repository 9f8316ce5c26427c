"""Clients see the same from `advance` as from sleeping, and this comparison notices bugs in the skipping."""

import math
from functools import cache
from typing import Any

import pytest

from tests.testing.advancing import SECONDS, Case, Record, differences, record
from trioetcd.frontend.grpc.server import GrpcServer
from trioetcd.net.http11.reaper import Reaper
from trioetcd.node.leases.lessor import Lessor
from trioetcd.node.v2.expiry import V2Expiry
from trioetcd.testing import quiet, timers

SETUPS = [(library, latency) for library in ("trio", "asyncio") for latency in (0, 0.005)]
HEALTHY, QUOTA = Case("trio", 0, 0), Case("trio", 0, 0, "quota")
# With other seeds, a watch's probe happens to end the skip soon after the fault, and so hides a planted bug.
LEADER_FAILS_DURING, LEADER_FAILS_BEFORE = Case("trio", 0, 8, "faults"), Case("trio", 0, 5, "faults")


@cache
def slept(case: Case) -> Record:
    return record(case, advances=False)


@pytest.mark.parametrize(
    "case",
    [
        Case(*setup, seed, story)
        for setup in SETUPS
        for story, seeds in {"healthy": 3, "faults": 12, "quota": 1}.items()
        for seed in range(seeds)
    ],
    ids=str,
)
def test_clients_see_the_same(case: Case) -> None:
    advanced = record(case, advances=True)
    assert differences(slept(case), advanced) == {}
    assert slept(case).skipped_seconds == 0
    assert advanced.skipped_seconds > SECONDS / 4


@pytest.mark.parametrize("case", [HEALTHY, LEADER_FAILS_DURING, LEADER_FAILS_BEFORE, QUOTA], ids=str)
def test_the_stories_reach_what_they_compare(case: Case) -> None:
    seen = {subject: [one.value for one in sights] for subject, sights in slept(case).sights.items()}
    if case is QUOTA:
        assert seen == {"alarm": [True, False]}
        return
    puts = [values for subject, values in seen.items() if subject.startswith("put")]
    assert puts == [["written"]] * (3 if case is HEALTHY else 5)
    assert [len(seen[f"watch key/{number}"]) for number in range(3)] == [2, 2, 2]
    assert (seen["v2 key"], seen["history"]) == (["set", "expire"], [b"1", "compacted"])
    assert seen["silent HTTP"] == seen["silent gRPC"] == ["closed"]
    assert (seen["lock"], seen["progress"], seen["election"]) == ([True], [True] * 3, [case is not HEALTHY])


def _never(_: object) -> float:
    return math.inf


def _fire_without_phase(self: Any, earliest: float) -> None:
    self.scope.deadline = max(earliest, self.at)


_held = timers.HeldTimers.held


def _hold_without_a_last_check(self: Any) -> Any:
    for task, scope in self._latest.items():
        if task not in self._held and scope.deadline > self.resumed_at + 1:
            scope.deadline = math.inf
    return _held(self)


PLANTED_BUGS: dict[str, tuple[Case, object, str, object, str]] = {
    "leases never come due": (HEALTHY, Lessor, "seconds_until_due", _never, "watch key/"),
    "v2 keys never come due": (HEALTHY, V2Expiry, "_seconds_until_due", _never, "v2 key"),
    "gRPC sessions never come due": (HEALTHY, GrpcServer, "_seconds_until_due", _never, "silent gRPC"),
    "HTTP connections never come due": (HEALTHY, Reaper, "_seconds_until_due", _never, "silent HTTP"),
    "timers lose their phase": (HEALTHY, timers._PostponedTimer, "fire_after", _fire_without_phase, "watch key/"),
    "monitors make no last check": (QUOTA, timers.HeldTimers, "held", _hold_without_a_last_check, "alarm"),
    "a change does not end a skip": (LEADER_FAILS_DURING, quiet, "_state", lambda _: None, "put during"),
    "a skip begins despite a fault": (LEADER_FAILS_BEFORE, quiet, "_obstacle", lambda _: None, "leader of"),
}


@pytest.mark.parametrize("bug", PLANTED_BUGS)
def test_the_comparison_notices_a_planted_bug(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    case, owner, name, replacement, subject = PLANTED_BUGS[bug]
    expected = slept(case)
    monkeypatch.setattr(owner, name, replacement)
    found = differences(expected, record(case, advances=True))
    assert any(one.startswith(subject) for one in found), found
