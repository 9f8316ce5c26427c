"""docs/BUFFERS.md lists every queue of a member, with the limit that the source gives it."""

from __future__ import annotations

import re

from tests.buffers.rows import BOUNDED_BY_OTHER_ROWS, ROWS
from tests.harness.servers import REPOSITORY

MEMBER_PACKAGES = "api assembly fairness frontend log metrics net node peer production raft storage"
QUEUE = re.compile(r"\b(deque|open_memory_channel|FairQueue|SimpleQueue|Queue)(\[[^=\n]*\])?\(")
UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20}


def test_the_page_has_the_limits_of_the_source() -> None:
    page = {}
    for line in (REPOSITORY / "docs" / "BUFFERS.md").read_text().splitlines():
        if line.startswith("| ") and not line.startswith("| Buffer |"):
            name, limit, _ = line.strip("| ").split(" | ")
            number, _, unit = limit.partition(" ")
            page[name] = int(number.replace(",", "")) * UNITS[unit]
    assert page == {name: row.limit() for name, row in ROWS.items()}


def test_every_module_that_creates_a_queue_is_listed() -> None:
    package = REPOSITORY / "trioetcd"
    files = [file for name in MEMBER_PACKAGES.split() for file in (package / name).rglob("*.py")]
    found = {file.relative_to(package).as_posix() for file in files if QUEUE.search(file.read_text())}
    assert found == {module for row in ROWS.values() for module in row.modules} | set(BOUNDED_BY_OTHER_ROWS)
