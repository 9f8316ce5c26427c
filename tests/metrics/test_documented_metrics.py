"""The manual describes exactly the metrics that etcd does not have."""

import re

from scripts import metric_table
from tests.harness.servers import REPOSITORY


def test_the_page_is_current() -> None:
    assert metric_table.PAGE.read_text() == metric_table.current_page(), "run `make generate`"


def test_the_page_has_every_metric_of_our_own() -> None:
    sources = (path.read_text() for path in (REPOSITORY / "trioetcd").rglob("*.py"))
    exported = {name for source in sources for name in re.findall(r'"(trioetcd_\w+)"', source)}
    assert "trioetcd_history_conflict" in exported
    assert set(re.findall(r"^\| `(\w+)`", metric_table.PAGE.read_text(), re.MULTILINE)) == exported, (
        "define the metric with a literal name and help text, in a file that scripts/metric_table.py reads"
    )
