"""Reads and writes `outcomes.txt`, a grid for each suite. A row is the first two states, and a column the third."""

from __future__ import annotations

from pathlib import Path

from tests.starts import cases, promise
from tests.starts.cases import SUITES, Case, State

PATH = Path(__file__).with_name("outcomes.txt")
_WIDTH = 8
_HEADING = "The outcome of every start, as clients see it. `python -m tests starts` writes this file.\n"


def read_table():
    """Return each case's cell."""
    cells = {}
    for section in PATH.read_text().split("\n== ")[1:]:
        title, _, *rows = section.splitlines()
        for row in filter(None, rows):
            for number, third in enumerate(State, 1):
                if cell := row[number * _WIDTH : (number + 1) * _WIDTH].strip():
                    cells[Case.parse(f"{title.partition(':')[0]}/{row[:2]}{third.value}")] = cell
    return cells


def write_table(cells):
    lines = [_HEADING, cases.LEGEND, promise.LEGEND]
    for suite in SUITES.values():
        lines += [f"== {suite.name}: {suite.description}", _row("", [one.value for one in State])]
        for first in State:
            for second in State:
                row = [cells.get(Case(suite, (first, second, third)), "") for third in State]
                if any(row):
                    lines.append(_row(first.value + second.value, row))
        lines.append("")
    PATH.write_text("\n".join(lines))


def _row(title, cells):
    return "".join(text.ljust(_WIDTH) for text in (title, *cells)).rstrip()
