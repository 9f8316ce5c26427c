"""docs/BUFFERS.md lists every queue of a member, with the limit that the source gives it."""

import re

from tests.buffers.page import PAGE, WHEN_FULL, render
from tests.buffers.rows import BOUNDED_BY_OTHER_ROWS, MEMBER_PACKAGES, ROWS
from tests.harness.servers import REPOSITORY

QUEUE = re.compile(r"\b(deque|open_memory_channel|FairQueue|SimpleQueue|Queue)(\[[^=\n]*\])?\(")


def test_the_page_has_every_row_once() -> None:
    assert sorted(name for rows in WHEN_FULL.values() for name in rows) == sorted(ROWS)


def test_the_page_has_the_limits_of_the_source() -> None:
    assert PAGE.read_text() == render(), "docs/BUFFERS.md is out of date: run `make generate`"


def test_every_module_that_creates_a_queue_is_listed() -> None:
    package = REPOSITORY / "trioetcd"
    files = [file for name in MEMBER_PACKAGES for file in (package / name).rglob("*.py")]
    found = {file.relative_to(package).as_posix() for file in files if QUEUE.search(file.read_text())}
    assert found == {module for row in ROWS.values() for module in row.modules} | set(BOUNDED_BY_OTHER_ROWS)
