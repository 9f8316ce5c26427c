"""A few simulator seeds, and checks of the simulator itself. `make simulate` and `make mutants` run much longer."""

from dataclasses import replace
from pkgutil import resolve_name
from types import SimpleNamespace

import pytest
import trio

from tests.simulation import operations
from tests.simulation.__main__ import attempt, reduce_schedule
from tests.simulation.disk_errors import DISK_TASKS
from tests.simulation.health import Health
from tests.simulation.model import Model
from tests.simulation.monitor import Monitor
from tests.simulation.mutants import ROOT, mutate
from tests.simulation.operations import Operations
from tests.simulation.planted_bugs import BUGS, Bug
from tests.simulation.run import run_world
from tests.simulation.world import KINDS, LIMITS, STORM_LIMITS, Fault, draw_world
from trioetcd.raft.types import Message, MessageType
from trioetcd.storage.mvcc.cache import CACHE_BYTES_DEFAULT
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember


@pytest.mark.parametrize("seed", range(2, 10, 2))
@pytest.mark.always
def test_a_simulated_cluster_violates_no_invariant(seed):
    world = draw_world(seed)
    report = run_world(replace(world, settings=world.settings | {"quota_backend_bytes": 0}))
    assert all(report.requests[kind] for kind in ("grpc", "json", "watch events", "with a latency bound"))
    assert report.states["put served inline"] > report.states["put served by a task"]


@pytest.mark.parametrize("seed", [1, 3])
@pytest.mark.always
def test_a_storm_violates_no_invariant(seed):
    world = draw_world(seed)
    report = run_world(world)
    assert world.is_storm
    assert all(report.states[state] for state in ("crash image", "new leader", "put served inline"))


def test_a_run_that_focuses_on_the_archive_serves_entries_from_the_wal():
    """Whether a follower falls behind depends on the seed, and on the size of its cluster."""
    assert any(run_world(draw_world(seed, "archive")).states["entries from the WAL"] for seed in range(10))


@pytest.mark.parametrize("leader_seconds", [0, 3.3])
def test_wal_segments_are_released_after_abandoned_transfers(leader_seconds):
    """Whether the follower needs a snapshot depends on the seed."""
    settings = {"snapshot_count": 3, "snapshot_catchup_entries": 1, "quota_backend_bytes": 0}
    schedule = {0: Fault(1.0, "abandon_transfer", "leader", leader_seconds)}
    worlds = (replace(draw_world(seed), size=3, has_auth=False, schedule=schedule) for seed in range(2, 22, 2))
    reports = (run_world(replace(world, settings=world.settings | settings)) for world in worlds)
    assert any(report.states["transfer abandoned"] for report in reports)


def test_a_run_that_focuses_on_latency_has_one_fault_and_bounds_its_requests():
    report = run_world(draw_world(1, "latency"))
    assert report.faults == {"flood": 1}
    assert report.requests["with a latency bound"]


@pytest.mark.parametrize("task", DISK_TASKS)
def test_disk_errors_reach_each_task_that_uses_the_disk(monkeypatch, task):
    """The task must use the disk while the fault lasts, which depends on the seed."""
    monkeypatch.setattr(operations, "DISK_TASKS", [task])
    settings = {
        "snapshot_count": 3,
        "snapshot_catchup_entries": 1,
        "quota_backend_bytes": 0,
        "corrupt_check_interval_seconds": 1.0,
    }
    schedule = {number: Fault(1.0 + 9 * number, "break_task", "leader", 0.1) for number in range(2)}
    worlds = (replace(draw_world(seed), size=3, has_auth=False, schedule=schedule) for seed in range(2, 22, 2))
    no_cache = {  # otherwise, reads hardly ever reach the disk
        f"trioetcd.storage.mvcc.{name}": CACHE_BYTES_DEFAULT
        for name in ("cache._OVERHEAD_BYTES", "list_cache._ENTRY_BYTES")
    }
    worlds = (replace(world, settings=world.settings | settings, limits=world.limits | no_cache) for world in worlds)
    reports = map(run_world, worlds)
    assert any(report.states[f"disk error in {task}"] for report in reports)


class Steps(trio.abc.Instrument):
    """Records every task step. Two runs differ in these long before their clients notice."""

    def __init__(self):
        self.taken = []

    def before_task_step(self, task):
        self.taken.append((trio.current_time(), task.name))


@pytest.mark.parametrize("seed", [14, 15])
def test_the_same_seed_produces_an_identical_run(seed):
    world, first, second = replace(draw_world(seed), size=3, has_auth=True, has_proxy=not seed % 2), Steps(), Steps()
    assert run_world(world, instrument=first) == run_world(world, instrument=second)
    for one, other in zip(first.taken, second.taken, strict=True):
        assert one == other


def test_a_failing_schedule_shrinks_to_the_fault_that_causes_the_failure(monkeypatch):
    async def fail(_):
        raise AssertionError("the planted bug")

    monkeypatch.setattr(MemoryMember, "stop", fail)
    schedule = dict(enumerate(Fault(at, kind, 0, 0.1) for at, kind in enumerate(["set_clock", "stop", "compact"])))
    world = replace(draw_world(2), size=1, schedule=schedule)
    error = attempt(world)
    assert isinstance(error, AssertionError)
    assert reduce_schedule(world, error).schedule == {1: schedule[1]}


@pytest.mark.parametrize(("term", "is_bounded"), [(2, True), (3, False)])
async def test_request_latency_check_is_suspended_only_if_an_election_needs_several_rounds(
    autojump_clock, term, is_bounded
):
    monitor = Monitor(Model())
    health = Health(draw_world(1), MemoryCluster(), monitor)
    voter = SimpleNamespace(local=SimpleNamespace(member_id=1))
    monitor._on_send(None, voter, [Message(MessageType.VOTE_RESP, to=2, term=term, reject=True)])
    assert (health.deadline("", trio.current_time()) is not None) == is_bounded
    await health.wait_recovered()
    assert health.deadline("", trio.current_time()) is not None


def test_every_fault_kind_is_implemented():
    assert [kind for kind in KINDS if not hasattr(Operations, kind)] == []


@pytest.mark.parametrize("name", LIMITS | STORM_LIMITS)
def test_each_overridden_constant_exists_and_differs_from_its_override_values(name):
    assert resolve_name(name) not in (LIMITS | STORM_LIMITS)[name]


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
@pytest.mark.always
def test_each_planted_bug_still_patches_the_current_source_and_compiles(bug):
    for path, source in map(mutate, bug.edits):
        assert compile(source, path, "exec")
    if "::" in bug.test:
        file, name = bug.test.split("::")
        assert f"def {name}(" in (ROOT / file).read_text()


def test_a_planted_bug_pattern_may_use_either_quote_style_but_must_match_exactly_once(tmp_path):
    (tmp_path / "trioetcd").mkdir()
    (tmp_path / "trioetcd/example.py").write_text('a = "old"\nb = a + a\n')
    for old, new in (('"old"', '"new"'), ("'old'", "'new'")):
        assert new in mutate(Bug("quoted", "example", old, new), tmp_path)[1]
    with pytest.raises(LookupError, match="exactly once"):
        mutate(Bug("ambiguous", "example", "a", "c"), tmp_path)
