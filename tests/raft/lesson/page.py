"""Finds the runs and excerpts in the lesson's page, and replaces them with the core's current behavior and source."""

import re
from pathlib import Path

from tests.raft.lesson.excerpts import excerpt
from tests.raft.lesson.runs import RUNS

PAGE = Path(__file__).parents[3] / "trioetcd/raft/DESIGN.md"
RUN = re.compile(r"^<!-- run: (\w+) -->\n```text\n.*?^```$", re.MULTILINE | re.DOTALL)
EXCERPT = re.compile(r"^<!-- excerpt: ([\w.]+) -->\n```python\n.*?^```$", re.MULTILINE | re.DOTALL)


def with_current_excerpts(page: str) -> str:
    return EXCERPT.sub(lambda found: f"<!-- excerpt: {found[1]} -->\n```python\n{excerpt(found[1])}\n```", page)


def with_current_runs(page: str) -> str:
    return RUN.sub(lambda run: f"<!-- run: {run[1]} -->\n```text\n{RUNS[run[1]]().text()}\n```", page)
