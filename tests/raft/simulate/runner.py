"""Runs many seeds in several processes, and sums their results."""

from __future__ import annotations

import gc
import multiprocessing
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field

from tests.raft.simulate.bugs import BUGS, NO_BUG, Bug
from tests.raft.simulate.world import Outcome, World

_SEEDS_A_TASK = 25


@dataclass(slots=True)
class Summary:
    """The sum of many outcomes."""

    seeds: int = 0
    steps: int = 0
    convergence_ticks_max: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    failures: list[Outcome] = field(default_factory=list)

    def add(self, outcome: Outcome) -> None:
        """Add one run's outcome."""
        self.seeds += 1
        self.steps += outcome.steps
        self.convergence_ticks_max = max(self.convergence_ticks_max, outcome.convergence_ticks)
        self.counts.update(outcome.counts)
        if outcome.violation is not None:
            self.failures.append(outcome)


def bug_named(name: str) -> Bug:
    """Return the planted bug with this name, or raise `KeyError`."""
    return {bug.name: bug for bug in (NO_BUG, *BUGS)}[name]


def run_seed(seed: int, bug: Bug = NO_BUG) -> Outcome:
    """Run one seed."""
    return World(seed, bug=bug).run()


def check_seed(seed: int) -> None:
    """Run one seed, and raise its violation."""
    if (violation := run_seed(seed).violation) is not None:
        raise violation


def seeds_until_found(bug: Bug, *, limit: int) -> Outcome | None:
    """Return the outcome of the first seed that violates a rule, or None if none of the first `limit` does."""
    for seed in range(limit):
        outcome = run_seed(seed, bug)
        if outcome.violation is not None:
            return outcome
    return None


def run_seeds(start: int, count: int, *, jobs: int, bug: Bug = NO_BUG) -> Summary:
    """Run the seeds in [start, start + count) in the given number of processes."""
    summary = Summary()
    for outcomes in _tasks(start, count, jobs, bug):
        for outcome in outcomes:
            summary.add(outcome)
    return summary


def _tasks(start: int, count: int, jobs: int, bug: Bug) -> Iterator[list[Outcome]]:
    ranges = [
        (first, min(first + _SEEDS_A_TASK, start + count), bug.name)
        for first in range(start, start + count, _SEEDS_A_TASK)
    ]
    if jobs <= 1:
        yield from map(_run_range, ranges)
        return
    # Spawn instead of forking, so that the processes start in the same state regardless of their parent.
    with ProcessPoolExecutor(jobs, mp_context=multiprocessing.get_context("spawn")) as pool:
        yield from pool.map(_run_range, ranges)


def _run_range(task: tuple[int, int, str]) -> list[Outcome]:
    first, end, name = task
    bug = bug_named(name)
    gc.disable()  # a run creates few reference cycles
    try:
        return [run_seed(seed, bug) for seed in range(first, end)]
    finally:
        gc.enable()
        gc.collect()
