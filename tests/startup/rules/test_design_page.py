"""startup/rules/DESIGN.md has the rules and facts of the source."""

import re

from scripts.rule_table import PAGE, with_current_table
from trioetcd.startup.rules.facts import Fact


def test_the_table_of_rules_is_current():
    page = PAGE.read_text()
    assert page == with_current_table(page), "run `python -m scripts.rule_table`"


def test_every_fact_is_defined():
    first_cells = re.findall(r"^\| (`[A-Z_`, ]+`) \|", PAGE.read_text(), re.MULTILINE)
    assert sorted(re.findall(r"\w+", " ".join(first_cells))) == sorted(Fact.__members__)
