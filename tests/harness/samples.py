"""Lets an enumeration run a seeded sample of its cases, for a fixed CPU time."""
# ruff: noqa: T201

import argparse
import os
from collections.abc import Iterable, Iterator
from random import Random


def add_sample_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--sample-seconds", type=float, help="run cases in a random order, for this much CPU time")
    parser.add_argument("--sample-seed", type=int, default=0, help="selects that order (default: 0)")


def cpu_seconds() -> float:
    """Return the CPU time of this process, and of its children that have exited."""
    return sum(os.times()[:4])


def sampled[Case](cases: Iterable[Case], arguments: argparse.Namespace) -> Iterator[Case]:
    """Yield all cases in order, or the sample that the options select. A case that has begun is never cut short."""
    if arguments.sample_seconds is None:
        yield from cases
        return
    shuffled, count = list(cases), 0
    Random(arguments.sample_seed).shuffle(shuffled)
    for case in shuffled:
        yield case
        count += 1
        if cpu_seconds() >= arguments.sample_seconds:
            break
    print(f"Sampled {count} of {len(shuffled)} cases", flush=True)
