"""Runs every combination of directory states, flags and start orders, and updates `outcomes.txt`.

It fails on a violation that IDENTITY.md does not list. Review other changes of the table in its diff.
Run it for each commit that changes the behavior of an identity rule.

A sample runs in one process and leaves the table unchanged. It tries the previous release where a cell differs.

Each of about 8,200 cases runs in one order of tasks, which any change to the server can alter. The table therefore
omits the most common race: whether a member that loses at the last restart waits or stops. A few cells still depend on
that order, such as which of two restored members an empty one joins. The title of a `mixed-` suite names the earlier
release of its last complete run.

`--root-password` repeats the cases that have an empty directory with a root password. `--compare` accepts a difference
as a race only if the previous release has the worse outcome in one `--order`, and does better in neither.
"""
# ruff: noqa: T201

import argparse
import gc
import os
import signal
import sys
from collections import Counter
from concurrent.futures import Executor, ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context

import structlog

from tests.harness.releases import PREVIOUS, RELEASES
from tests.harness.samples import add_sample_options, sampled
from tests.starts.cases import SUITES, Case, cases_of
from tests.starts.limits import cases_to_compare, is_better, is_listed, is_shared_race, is_worse
from tests.starts.promise import VIOLATIONS, cell_of, verdicts_in
from tests.starts.root_password import protected, wiped_cases
from tests.starts.scenario import ORDERS, run_case
from tests.starts.table import read_table, record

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


class InProcess(Executor):
    """A sample does not use workers, because their CPU time is known only after they have exited."""

    def map(self, function, *arguments, **_):
        return map(function, *arguments, strict=False)


class BusyLoop(AssertionError):
    pass


def interrupt(case, *_):
    raise BusyLoop(f"busy loop: {case} used {CASE_SECONDS_MAX} CPU-seconds")


def enumerate_all(pool, suites, every):
    failures = 0
    for suite in suites:
        cases = list(cases_of(suite))[::every]
        found = dict(zip(cases, pool.map(run, cases, chunksize=8), strict=True))
        failures += sum(is_unlisted(case, cell) for case, cell in found.items())
        counts = Counter(one.name.lower() for cell in found.values() for one in verdicts_in(cell))
        print(f"{suite.name}: {len(cases)} cases; {dict(sorted(counts.items()))}", flush=True)
        record(suite, found)
    return failures


def sample(pool, suites, arguments, release):
    cells, failures = read_table(), 0
    for case in sampled([case for suite in suites for case in cases_of(suite)], arguments):
        cell = run(case)
        if is_unlisted(case, cell):
            failures += 1
        elif cell != cells[case]:
            print(f"Differs, {case}: {cell}, but {cells[case]} in the table", flush=True)
            if case in cases_to_compare(case.suite, cells | {case: cell}):
                failures += has_regressed(pool, case, cell, run(case, release), release)
    return failures


def sample_root_password(suites, arguments):
    cells, cases = read_table(), [case for suite in suites for case in wiped_cases(suite, arguments.states)]
    return sum(is_worse_with_password(case, run(protected(case)), cells[case]) for case in sampled(cases, arguments))


def is_unlisted(case, cell):
    if has_failed := not is_listed(case, verdicts_in(cell)):
        print(f"FAILED {case}: {cell}", flush=True)
    return has_failed


def has_regressed(pool, case, ours, theirs, release):
    if not is_better(verdicts_in(theirs), verdicts_in(ours)):
        return False
    is_race = is_shared_race(verdicts_in(ours), verdicts_by_order(pool, case, release))
    print(f"{'Race in both releases,' if is_race else 'FAILED'} {case}: {ours}, but {theirs} in {release}", flush=True)
    return not is_race


def is_worse_with_password(case, cell, recorded):
    has_failed = is_worse(cell, recorded)
    if cell != recorded:
        print(f"{'FAILED' if has_failed else 'No worse,'} {case}: {cell}, but {recorded} without the flag")
    return has_failed


def compare(pool, suites, every, release):
    """Run the cases with an unwanted outcome on an earlier release."""
    cells, failures = read_table(), 0
    for suite in suites:
        cases = cases_to_compare(suite, cells)[::every]
        violations = 0
        for case, cell in zip(cases, pool.map(partial(run, release=release), cases, chunksize=4), strict=True):
            violations += bool(verdicts_in(cell) & VIOLATIONS)
            failures += has_regressed(pool, case, cells[case], cell, release)
        print(f"{suite.name}: {len(cases)} cases; violations in {release}: {violations}", flush=True)
    return failures


def compare_root_password(pool, suites, every, letters):
    """Run the cases that have wiped members with an initial root password, and compare them with the table."""
    cells, failures = read_table(), 0
    for suite in suites:
        cases = wiped_cases(suite, letters)[::every]
        found = dict(zip(cases, pool.map(run, map(protected, cases), chunksize=4), strict=True))
        different = {case: cell for case, cell in found.items() if cell != cells[case]}
        failures += sum(is_worse_with_password(case, cell, cells[case]) for case, cell in different.items())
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
    add_sample_options(parser)
    arguments = parser.parse_args()
    if arguments.case:
        explain(
            protected(arguments.case) if arguments.root_password else arguments.case, arguments.release, arguments.order
        )
        return 0
    suites = [SUITES[name] for name in arguments.suite]
    if arguments.sample_seconds is not None:
        prepare_worker()
        if arguments.root_password:
            return int(bool(sample_root_password(suites, arguments)))
        return int(bool(sample(InProcess(), suites, arguments, arguments.release or PREVIOUS)))
    forking = get_context("fork")  # workers that start in another way cannot import a package's `__main__`
    with ProcessPoolExecutor(arguments.jobs, forking, initializer=prepare_worker) as pool:
        check = partial(compare, release=arguments.release or PREVIOUS) if arguments.compare else enumerate_all
        if arguments.root_password:
            check = partial(compare_root_password, letters=arguments.states)
        return int(bool(check(pool, suites, arguments.every)))


if __name__ == "__main__":
    sys.exit(main())
