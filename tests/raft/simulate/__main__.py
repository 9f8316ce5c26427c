"""Runs seeds and prints statistics. If a rule is violated, prints the rule and how to reproduce the failure."""

import argparse
import os
import sys
import time

from tests.raft.simulate.runner import PRE_VOTE, Summary, run_seeds
from tests.raft.simulate.world import Outcome, World

_FAILURES_SHOWN = 10


def main() -> int:
    """Parse the arguments and run. Return 1 if a rule was violated."""
    arguments = _parser().parse_args()
    if arguments.seed is not None:
        return 0 if all(_trace(arguments.seed, pre_vote=pre_vote) for pre_vote in PRE_VOTE) else 1
    begin = time.perf_counter()
    summary = run_seeds(arguments.start, arguments.seeds, jobs=arguments.jobs)
    _report(summary, time.perf_counter() - begin)
    return 1 if summary.failures else 0


def _trace(seed: int, *, pre_vote: bool) -> bool:
    """Print one run, and return whether every rule held."""
    world = World(seed, pre_vote=pre_vote, trace=print)
    print(world.plan)
    outcome = world.run()
    print(f"{outcome.name}: {outcome.steps} steps, fingerprint {outcome.fingerprint & (2**64 - 1):016x}")
    print(outcome.violation or f"every rule held; agreement {outcome.convergence_ticks} ticks after healing")
    return outcome.violation is None


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.raft.simulate", description=__doc__)
    parser.add_argument("--seeds", type=int, default=200, help="how many seeds; each runs with and without pre-vote")
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    parser.add_argument("--seed", type=int, help="one seed, with all that is sent and done")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes")
    return parser


def _report(summary: Summary, seconds: float) -> None:
    print(
        f"{summary.runs} runs in {seconds:.1f} s, {summary.steps} steps, {summary.steps / seconds:.0f} steps a second"
    )
    print(f"agreement at most {summary.convergence_ticks_max} ticks after healing; what happened:")
    for what, count in summary.counts.most_common():
        print(f"  {count:>9}  {what}")
    for outcome in summary.failures[:_FAILURES_SHOWN]:
        print(describe(outcome))
    print(f"{summary.runs - len(summary.failures)} passed, {len(summary.failures)} failed")


def describe(outcome: Outcome) -> str:
    """Report a failure and how to reproduce it."""
    return (
        f"{outcome.name} FAILED after {outcome.steps} steps: {outcome.violation}\n"
        f"  see it again: python -m tests.raft.simulate --seed {outcome.seed}"
    )


if __name__ == "__main__":
    sys.exit(main())
