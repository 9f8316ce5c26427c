"""Runs many seeds in several processes, and sums their results."""

import gc
import multiprocessing
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field

from tests.raft.simulate.world import Outcome, World

PRE_VOTE = (True, False)
"""Every seed has one run for each value of the server's `--pre-vote`."""

_SEEDS_A_TASK = 25


@dataclass(slots=True)
class Summary:
    """The sum of many outcomes."""

    runs: int = 0
    steps: int = 0
    convergence_ticks_max: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    failures: list[Outcome] = field(default_factory=list)

    def add(self, outcome: Outcome) -> None:
        """Add one run's outcome."""
        self.runs += 1
        self.steps += outcome.steps
        self.convergence_ticks_max = max(self.convergence_ticks_max, outcome.convergence_ticks)
        self.counts.update(outcome.counts)
        if outcome.violation is not None:
            self.failures.append(outcome)


def run_seed(seed: int) -> list[Outcome]:
    """Run one seed, with and without pre-vote."""
    return [World(seed, pre_vote=pre_vote).run() for pre_vote in PRE_VOTE]


def check_seed(seed: int) -> None:
    """Run one seed, and raise its first violation."""
    for outcome in run_seed(seed):
        if outcome.violation is not None:
            raise outcome.violation


def run_seeds(start: int, count: int, *, jobs: int) -> Summary:
    """Run the seeds in [start, start + count) in the given number of processes."""
    summary = Summary()
    for outcomes in _tasks(start, count, jobs):
        for outcome in outcomes:
            summary.add(outcome)
    return summary


def _tasks(start: int, count: int, jobs: int) -> Iterator[list[Outcome]]:
    ranges = [
        (first, min(first + _SEEDS_A_TASK, start + count)) for first in range(start, start + count, _SEEDS_A_TASK)
    ]
    if jobs <= 1:
        yield from map(_run_range, ranges)
        return
    # Spawn instead of forking, so that the processes start in the same state regardless of their parent.
    with ProcessPoolExecutor(jobs, mp_context=multiprocessing.get_context("spawn")) as pool:
        yield from pool.map(_run_range, ranges)


def _run_range(task: tuple[int, int]) -> list[Outcome]:
    first, end = task
    gc.disable()  # a run creates few reference cycles
    try:
        return [outcome for seed in range(first, end) for outcome in run_seed(seed)]
    finally:
        gc.enable()
        gc.collect()
