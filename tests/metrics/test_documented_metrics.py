"""The manual describes exactly the metrics that etcd does not have."""

from __future__ import annotations

import re

from tests.harness.servers import REPOSITORY


def test_every_metric_of_our_own_is_in_a_table_of_the_manual() -> None:
    sources = (path.read_text() for path in (REPOSITORY / "trioetcd").rglob("*.py"))
    exported = {name for source in sources for name in re.findall(r'"(trioetcd_\w+)"', source)}
    manual = "\n".join(path.read_text() for path in (REPOSITORY / "docs").glob("*.md"))
    first_cells = re.findall(r"^\| (`trioetcd_.*?) \|", manual, re.MULTILINE)
    assert "trioetcd_history_conflict" in exported
    assert set(re.findall(r"`(trioetcd_\w+)`", " ".join(first_cells))) == exported, (
        "give each trioetcd_ metric a row in the table of docs/MONITORING.md, and remove the rows of deleted ones"
    )
