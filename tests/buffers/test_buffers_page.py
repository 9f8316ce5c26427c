"""docs/BUFFERS.md lists every queue of a member, with the limit that the source gives it."""

from __future__ import annotations

import re

import pytest

from tests.buffers.rows import (
    BOUNDED_BY_OTHER_ROWS,
    DIVISORS,
    MEMBER_PACKAGES,
    PIECE,
    ROWS,
    UNCONSUMED,
    WATCH_SHARE,
)
from tests.harness.servers import REPOSITORY

QUEUE = re.compile(r"\b(deque|open_memory_channel|FairQueue|SimpleQueue|Queue)(\[[^=\n]*\])?\(")
UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20}


def test_the_page_has_the_limits_of_the_source() -> None:
    page = {}
    for line in (REPOSITORY / "docs" / "BUFFERS.md").read_text().splitlines():
        if line.startswith("| ") and not line.startswith(("| Buffer |", "| Share |", "| 1/")):
            name, limit, _ = line.strip("| ").split(" | ")
            number, _, unit = limit.partition(" ")
            page[name] = int(number.replace(",", "")) * UNITS[unit]
    assert page == {name: row.limit() for name, row in ROWS.items()}


def test_the_page_has_the_shares_of_the_source() -> None:
    rows = re.findall(r"^\| 1/(\d+) \| (.+)\. \|$", (REPOSITORY / "docs" / "BUFFERS.md").read_text(), re.MULTILINE)
    page = {name: int(divisor) for divisor, names in rows for name in names.split(". ")}
    assert page == {UNCONSUMED: 1} | DIVISORS


def test_every_module_that_creates_a_queue_is_listed() -> None:
    package = REPOSITORY / "trioetcd"
    files = [file for name in MEMBER_PACKAGES for file in (package / name).rglob("*.py")]
    found = {file.relative_to(package).as_posix() for file in files if QUEUE.search(file.read_text())}
    assert found == {module for row in ROWS.values() for module in row.modules} | set(BOUNDED_BY_OTHER_ROWS)


def test_the_formula_is_the_sum_of_the_tables() -> None:
    def mebibytes(*names: str) -> float:
        return sum(ROWS[name].limit() * ROWS[name].copies for name in names) / UNITS["MiB"]

    page = (REPOSITORY / "docs" / "BUFFERS.md").read_text()
    sized = {
        heading: re.findall(r"^\| (.+?) \| [\d,]+ [KM]iB \|", section, re.MULTILINE)
        for heading, _, section in (part.partition("\n") for part in page.split("\n## "))
    }
    further_requests = "Further requests on an HTTP/2 stream"
    response = ("The keys of a response being built", "The encoded part of a large gRPC response")
    sums = [
        mebibytes(*sized["For each member"]),
        mebibytes(*sized["For each peer"]),
        mebibytes(*sized["For each client connection"]),
        mebibytes(further_requests, WATCH_SHARE, PIECE),
        mebibytes("A JSON request body", further_requests, *response),
    ]
    formula = page.partition("```text\n")[2].partition("```")[0]
    terms = [float(number.replace(",", "")) for number in re.findall(r"([\d,.]+) MiB", formula)]
    assert terms == pytest.approx(sums, rel=0.01)
