"""Reads and writes `outcomes.txt`, a grid for each suite. A row is the first two states, and a column the third."""

from __future__ import annotations

from itertools import product
from pathlib import Path

from tests.starts import cases, promise
from tests.starts.cases import SUITES, Case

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


def write_table(cells):
    lines = [_HEADING, cases.LEGEND, promise.LEGEND]
    for suite in SUITES.values():
        rows = {"": [one.value for one in suite.states]}
        for first, second in product(suite.states, repeat=2):
            row = [cells.get(Case(suite, (first, second, third)), _NO_CASE) for third in suite.states]
            if set(row) != {_NO_CASE}:
                rows[first.value + second.value] = row
        width = 4 * suite.size + 7
        lines.append(f"== {suite.name}: {suite.description}")
        lines += [
            " ".join([start.ljust(3), *(one.ljust(width) for one in row)]).rstrip() for start, row in rows.items()
        ]
        lines.append("")
    PATH.write_text("\n".join(lines))
