"""Runs every combination of directory states, flags and start orders, and updates `outcomes.txt`.

It fails on a violation that IDENTITY.md does not list. Review other changes of the table in its diff.
"""
# ruff: noqa: T201

from __future__ import annotations

import argparse
import gc
import os
import signal
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial

import structlog

from tests.harness.releases import PREVIOUS, RELEASES
from tests.starts.cases import SUITES, Case, cases_of
from tests.starts.limits import cases_to_compare, is_better, is_listed, is_shared_race, is_worse
from tests.starts.promise import VIOLATIONS, cell_of, verdicts_in
from tests.starts.root_password import protected, wiped_cases
from tests.starts.scenario import ORDERS, run_case
from tests.starts.table import PATH, read_table, write_table

CASE_SECONDS_MAX = 30
"""The first case of a suite also builds its past, and may import an earlier release."""


def run(case, release=None, order=None):
    signal.signal(signal.SIGVTALRM, partial(interrupt, case))
    signal.setitimer(signal.ITIMER_VIRTUAL, CASE_SECONDS_MAX)
    try:
        return cell_of(case, run_case(case, release, order=order))
    except Exception as error:
        error.add_note(f"in case {case} of {release or 'the current code'}")
        raise
    finally:
        gc.collect(0)  # once per case, when nearly all that it allocated is garbage


def prepare_worker():
    gc.freeze()
    gc.set_threshold(200_000)


class BusyLoop(AssertionError):
    pass


def interrupt(case, *_):
    raise BusyLoop(f"busy loop: {case} used {CASE_SECONDS_MAX} CPU-seconds")


def enumerate_all(pool, suites, every):
    cells, failures = read_table() if PATH.exists() else {}, 0
    for suite in suites:
        cases = list(cases_of(suite))[::every]
        found = dict(zip(cases, pool.map(run, cases, chunksize=8), strict=True))
        for case, cell in found.items():
            if not is_listed(case, verdicts_in(cell)):
                failures += 1
                print(f"FAILED {case}: {cell}")
        counts = Counter(one.name.lower() for cell in found.values() for one in verdicts_in(cell))
        print(f"{suite.name}: {len(cases)} cases; {dict(sorted(counts.items()))}", flush=True)
        write_table(cells := cells | found)
    return failures


def compare(pool, suites, every, release):
    """Run the cases with an unwanted outcome on an earlier release."""
    cells, failures = read_table(), 0
    for suite in suites:
        cases = cases_to_compare(suite, cells)[::every]
        violations = 0
        for case, cell in zip(cases, pool.map(partial(run, release=release), cases, chunksize=4), strict=True):
            violations += bool(verdicts_in(cell) & VIOLATIONS)
            if is_better(verdicts_in(cell), verdicts_in(cells[case])):
                is_race = is_shared_race(verdicts_in(cells[case]), verdicts_by_order(pool, case, release))
                failures += not is_race
                label = "Race in both releases," if is_race else "FAILED"
                print(f"{label} {case}: {cells[case]}, but {cell} in {release}", flush=True)
        print(f"{suite.name}: {len(cases)} cases; violations in {release}: {violations}", flush=True)
    return failures


def compare_root_password(pool, suites, every, letters):
    """Run the cases that have wiped members with an initial root password, and compare them with the table."""
    cells, failures = read_table(), 0
    for suite in suites:
        cases = wiped_cases(suite, letters)[::every]
        found = dict(zip(cases, pool.map(run, map(protected, cases), chunksize=4), strict=True))
        different = {case: cell for case, cell in found.items() if cell != cells[case]}
        for case, cell in different.items():
            failures += (has_failed := is_worse(cell, cells[case]))
            print(f"{'FAILED' if has_failed else 'No worse,'} {case}: {cell}, but {cells[case]} without the flag")
        print(f"{suite.name}: {len(cases)} cases; different: {len(different)}", flush=True)
    return failures


def verdicts_by_order(pool, case, release):
    return [
        [verdicts_in(cell) for cell in pool.map(partial(run, case, order=order), (release, None))] for order in ORDERS
    ]


def explain(case, release, order):
    runs = run_case(case, release, log=structlog.get_logger(), order=order)
    print(*(sight for sights in runs for sight in sights), cell_of(case, runs), sep="\n")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--suite", nargs="+", choices=SUITES, default=SUITES, help="run only these suites")
    parser.add_argument("--every", type=int, default=1, metavar="N", help="run only every Nth case")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="the number of processes")
    parser.add_argument("--compare", action="store_true", help="fail if the previous release does better")
    parser.add_argument("--root-password", action="store_true", help="fail if wiped members do worse with one")
    parser.add_argument("--states", metavar="LETTERS", help="limit --root-password to these states, such as IE")
    parser.add_argument("--case", type=Case.parse, help="print the logs of one case, such as busy/ELI")
    parser.add_argument("--release", choices=RELEASES, help="the earlier release for --case or --compare")
    parser.add_argument("--order", choices=ORDERS, help="fix the order of that case's simultaneous starts")
    arguments = parser.parse_args()
    if arguments.case:
        explain(
            protected(arguments.case) if arguments.root_password else arguments.case, arguments.release, arguments.order
        )
        return 0
    with ProcessPoolExecutor(arguments.jobs, initializer=prepare_worker) as pool:
        suites = [SUITES[name] for name in arguments.suite]
        check = partial(compare, release=arguments.release or PREVIOUS) if arguments.compare else enumerate_all
        if arguments.root_password:
            check = partial(compare_root_password, letters=arguments.states)
        return int(bool(check(pool, suites, arguments.every)))


if __name__ == "__main__":
    sys.exit(main())
