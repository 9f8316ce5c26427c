"""Reads and writes `outcomes.txt`, a grid for each suite. A row is the first two states, and a column the third."""

import re
from itertools import product
from pathlib import Path

from tests.starts import cases, promise
from tests.starts.cases import SUITES, Case, cases_of

PATH = Path(__file__).with_name("outcomes.txt")
_NO_CASE = "_"
_HEADING = "The outcome of every start, as clients see it. `python -m tests starts` writes this file.\n"


def read_table():
    """Return each case's cell."""
    cells = {}
    for section in PATH.read_text().split("\n== ")[1:]:
        title, heading, *rows = section.splitlines()
        for start, *row in map(str.split, filter(None, rows)):
            for third, cell in zip(heading.split(), row, strict=True):
                if cell != _NO_CASE:
                    cells[Case.parse(f"{title.partition(':')[0]}/{start}{third}")] = cell
    return cells


def record(suite, found):
    """Store cells of one suite, and keep the rest of the table.

    A title names the release beside which its cells were recorded. So only a complete run replaces it, and a partial
    run adds no cells under an outdated one.
    """
    cells = read_table() if PATH.exists() else {}
    titles = dict(re.findall(r"^== (.+?): (.*)", PATH.read_text(), re.MULTILINE)) if cells else {}
    if found.keys() == set(cases_of(suite)) or titles.get(suite.name, suite.description) == suite.description:
        _write_table(cells | found, titles | {suite.name: suite.description})


def _write_table(cells, titles):
    lines = [_HEADING, cases.LEGEND, promise.LEGEND]
    for suite in SUITES.values():
        rows = {"": [one.value for one in suite.states]}
        for first, second in product(suite.states, repeat=2):
            row = [cells.get(Case(suite, (first, second, third)), _NO_CASE) for third in suite.states]
            if set(row) != {_NO_CASE}:
                rows[first.value + second.value] = row
        width = 4 * suite.size + 7
        lines.append(f"== {suite.name}: {titles.get(suite.name, suite.description)}")
        lines += [
            " ".join([start.ljust(3), *(one.ljust(width) for one in row)]).rstrip() for start, row in rows.items()
        ]
        lines.append("")
    PATH.write_text("\n".join(lines))
