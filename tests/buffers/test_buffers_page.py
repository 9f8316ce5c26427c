"""docs/BUFFERS.md lists every queue of a member, with the limit that the source gives it."""

from __future__ import annotations

import re
from unittest.mock import Mock, patch

import pytest

from tests.buffers.rows import (
    BOUNDED_BY_OTHER_ROWS,
    DEFAULTS,
    DIVISORS,
    MEMBER_PACKAGES,
    PIECE,
    ROWS,
    UNCONSUMED,
    WATCH_SHARE,
)
from tests.harness.servers import REPOSITORY
from trioetcd.node.environment import ProcessMemory
from trioetcd.node.space.memory_quota import MemoryQuota
from trioetcd.util.buffer_memory import BufferMemory

QUEUE = re.compile(r"\b(deque|open_memory_channel|FairQueue|SimpleQueue|Queue)(\[[^=\n]*\])?\(")
UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20}


def page_rows() -> dict[str, list[str]]:
    """Return each buffer's limits: the default, and for some buffers those in 1 GiB and in 256 MiB."""
    lines = (REPOSITORY / "docs" / "BUFFERS.md").read_text().splitlines()
    rows = (line.strip("| ").split(" | ") for line in lines if line.startswith("| "))
    return {name: limits for name, *limits, _ in rows if name != "Buffer"}


def buffers_under(limit_bytes: int, *, is_full: bool) -> BufferMemory:
    quota = MemoryQuota(machine=Mock(), budget_bytes=DEFAULTS.memory_budget_bytes, read_used=lambda: None)
    with patch.object(quota, "charged_bytes", return_value=limit_bytes if is_full else 0):
        quota.update(ProcessMemory(limit_bytes, None))
    return quota.buffers


def test_the_page_has_the_limits_of_the_source() -> None:
    page = {}
    for name, (limit, *_) in page_rows().items():
        number, _, unit = limit.partition(" ")
        page[name] = int(number.replace(",", "")) * UNITS[unit]
    assert page == {name: row.limit() for name, row in ROWS.items()}


@pytest.mark.parametrize(("column", "limit_bytes"), [(1, 1 << 30), (2, 256 << 20)])
def test_the_page_has_the_shares_of_the_source(column: int, limit_bytes: int) -> None:
    page = {name: limits[column] for name, limits in page_rows().items() if len(limits) > 1}
    ends = [buffers_under(limit_bytes, is_full=is_full) for is_full in (False, True)]
    expected = {}
    for name, divisor in ({UNCONSUMED: 1} | DIVISORS).items():
        empty, full = (round(buffers.limit(ROWS[name].limit(), divisor) / UNITS["MiB"], 1) for buffers in ends)
        expected[name] = f"{empty:g} to {full:g} MiB"
    assert page == expected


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
        heading: re.findall(r"^\| ([^|]+) \| [\d,]+ [KM]iB \|", section, re.MULTILINE)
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
