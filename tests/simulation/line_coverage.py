"""Run the simulator with its usual options, and report the lines that it executed in the critical packages.

No member of a cluster counts the time for which it was stopped, so a few runs of `stopped_member.py` follow.
"""
# ruff: noqa: T201

import sys

import coverage

PACKAGES = ("trioetcd/raft", "trioetcd/node/consensus", "trioetcd/node/leases", "trioetcd/storage/mvcc")
PERCENT_MIN = 90
_STOPPED_MEMBER_SEEDS = range(10)


def main() -> int:
    measurement = coverage.Coverage(data_file=None, branch=False, source=PACKAGES)
    with measurement.collect():
        from tests.simulation.__main__ import main as simulate  # importing executes lines too
        from tests.simulation.stopped_member import run_seed

        status = simulate()
        for seed in _STOPPED_MEMBER_SEEDS:
            run_seed(seed)
    percents = {name: measurement.report(include=f"{name}/*", skip_covered=True) for name in PACKAGES}
    print(f"Line coverage: {', '.join(f'{name} {percent:.1f}%' for name, percent in percents.items())}")
    return status or int(min(percents.values()) < PERCENT_MIN)


if __name__ == "__main__":
    sys.exit(main())
