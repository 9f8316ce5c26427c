"""Generates the table of rules in startup/rules/DESIGN.md. Run `python -m scripts.rule_table`."""

import re
from pathlib import Path

from trioetcd.startup.rules.rules import RULES, Rule

PAGE = Path(__file__).parents[1] / "trioetcd/startup/rules/DESIGN.md"
_HEADER = "| Rule | Scenario | Exact conditions | This member's verdict |\n|---|---|---|---|\n"


def with_current_table(page: str) -> str:
    before, after = re.split(rf"{re.escape(_HEADER)}(?:\|.*\n)*", page)
    rows = (f"| `{rule.name}` | {rule.scenario} | {_conditions(rule)} | {rule.verdict.value} |\n" for rule in RULES)
    return "".join((before, _HEADER, *rows, after))


def _conditions(rule: Rule) -> str:
    conditions = [*(f"`{fact.name}`" for fact in rule.when), *(f"not `{fact.name}`" for fact in rule.unless)]
    return ", ".join(conditions) or "None"


if __name__ == "__main__":
    PAGE.write_text(with_current_table(PAGE.read_text()))
