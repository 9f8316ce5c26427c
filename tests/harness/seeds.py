"""Seeds for randomized tests.

`python -m tests.harness.seeds MODULE:FUNCTION` runs any function of a seed until it fails. `make mutants` searches for
planted bugs in this way.
"""
# ruff: noqa: T201

import argparse
import secrets
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable, Mapping
from pkgutil import resolve_name
from random import Random

from trioetcd import __version__
from trioetcd.util.error_groups import first_error, leaves

SEED_SECONDS_MAX = 60  # of CPU time


def drawn_seeds() -> list[int]:
    """Return ten seeds that differ with each release, and are above the seeds that tests list."""
    return Random(__version__).sample(range(1000, 10**9), 10)


def run_seeds(run_seed: Callable[[int], Mapping[str, int] | None]) -> int:
    """Run seeds until one raises, and return the exit code. `run_seed` may return counts of what it reached."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="the first seed (default: random)")
    parser.add_argument("--count", type=int, default=10**9, help="stop after this many seeds")
    parser.add_argument("--seconds", type=float, default=60, help="stop after this much CPU time (default: 60)")
    arguments, reached = parser.parse_args(), Counter[str]()
    signal.signal(signal.SIGVTALRM, _interrupt)
    for seed in range(arguments.seed, arguments.seed + arguments.count):
        signal.setitimer(signal.ITIMER_VIRTUAL, SEED_SECONDS_MAX)
        try:
            reached.update(run_seed(seed))
        except BaseException as error:  # pytest's `Failed` is not an `Exception`
            if any(isinstance(leaf, KeyboardInterrupt) for leaf in leaves(error)):
                error.add_note(f"in seed {seed}")
                raise
            cause = first_error(error)
            print(f"FAILED seed {seed}: {type(cause).__name__}: {cause}")
            traceback.print_exception(cause, limit=-8, file=sys.stdout, chain=False)
            return 1
        if time.process_time() >= arguments.seconds:
            break
    print(f"Seeds {arguments.seed} to {seed} passed in {time.process_time():.0f} CPU-seconds")
    if reached:
        print(f"Reached: {', '.join(f'{name} {number}' for name, number in reached.most_common())}")
    return 0


def _interrupt(*_: object) -> None:
    raise AssertionError(f"busy loop: the seed used {SEED_SECONDS_MAX} CPU-seconds")


if __name__ == "__main__":
    sys.exit(run_seeds(resolve_name(sys.argv.pop(1))))
