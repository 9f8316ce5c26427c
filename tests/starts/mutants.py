"""Compares a release's subset of the starts with the whole matrix: `python -m tests.starts.mutants [BUG]...`.

Each planted bug runs until its first differing cell, on the subset and then on the other cases. The command fails
unless the subset finds every bug. A bug that changes no cell takes as long as the whole matrix.
"""
# ruff: noqa: T201

import argparse
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.simulation.mutants import copy_sources, planted
from tests.starts.__main__ import prepare_worker, run
from tests.starts.cases import Case
from tests.starts.planted_bugs import BUGS
from tests.starts.table import one_case_per_outcome, read_table


def print_cells(names):
    """Run in the copy that has the bug."""
    for name in names:
        try:
            cell = run(Case.parse(name))
        except Exception as error:  # noqa: BLE001 # a release would fail on it, so the bug is found
            cell = type(error).__name__
        print(name, cell, flush=True)


def first_difference(root, cases, cells):
    """Return the first case whose cell the bug in `root` changes, that cell, and the number of cases that have run."""
    environment = os.environ | {"PYTHONDONTWRITEBYTECODE": "1", "PYTHONPATH": str(root)}
    command = [sys.executable, "-m", "tests.starts.mutants", "--print-cells", *map(str, cases)]
    with subprocess.Popen(command, cwd=root, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            for count, (case, line) in enumerate(zip(cases, process.stdout, strict=True), 1):
                # Any change to the server can alter a cell that depends on a race, so the table alone is no proof.
                if (cell := line.split()[1]) != cells[case] and cell != run(case):
                    return case, cell, count
        finally:
            process.kill()
    return None


def is_found_by_subset(bug, root, seed, *, tries_others):
    cells = read_table()
    subset = one_case_per_outcome(cells, seed)
    # An earlier release needs the git history, which the copy lacks.
    others = [case for case in cells if case.suite.earlier is None and case not in subset]
    with planted(bug, root):
        for part, cases in {"the subset": subset, "ONLY THE WHOLE MATRIX": others}.items():
            if found := first_difference(root, sorted(cases, key=lambda case: case.suite.name != bug.test), cells):
                case, cell, count = found
                print(f"{bug.name:32} found by {part} in case {count}, {case}: {cell}, not {cells[case]}", flush=True)
                return cases is subset
            if not tries_others:
                break
    print(f"{bug.name:32} SURVIVED {'the whole matrix' if tries_others else 'the subset'}", flush=True)
    return False


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", choices=[bug.name for bug in BUGS], metavar="BUG", help="(default: all)")
    parser.add_argument("--seed", type=int, default=0, help="draws the subset (default: 0)")
    parser.add_argument("--subset-only", action="store_true", help="do not try the other cases")
    parser.add_argument("--print-cells", nargs="+", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    prepare_worker()
    if arguments.print_cells:
        print_cells(arguments.print_cells)
        return 0
    bugs = [bug for bug in BUGS if not arguments.names or bug.name in arguments.names]
    with TemporaryDirectory() as folder:
        copy_sources(root := Path(folder))
        found = [is_found_by_subset(bug, root, arguments.seed, tries_others=not arguments.subset_only) for bug in bugs]
    print(f"The subset found {sum(found)} of {len(found)} planted bugs.")
    return int(not all(found))


if __name__ == "__main__":
    if "PYTHONHASHSEED" not in os.environ:  # as in `python -m tests`, which has recorded the table
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})
    sys.exit(main())
