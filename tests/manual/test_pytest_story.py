"""The story of docs/PYTEST.md happens as printed. Which of its seeds fail may change: see `story.py`."""

import re
import shlex

from tests.manual.story import FIX, PROGRAM, REPORT, fits_the_text, reports, run_pytest


def outline(report):
    """Return the lines that do not depend on the seed, without their numbers and values."""
    lines = re.sub(r"(?<==)\S+|\d+", "", report).splitlines()
    return [*lines[:5], *sorted({line for line in lines if "freeze " in line or "thaw " in line}), *lines[-3:]]


def test_some_seeds_use_a_number_twice_and_their_command_repeats_the_failure(tmp_path):
    output = run_pytest(PROGRAM, tmp_path)
    assert re.search(r"\d+ failed, \d+ passed in", output), output
    report, *_ = filter(fits_the_text, reports(output))
    assert fits_the_text(REPORT)
    assert outline(report) == outline(REPORT)
    assert reports(run_pytest(PROGRAM, tmp_path, *shlex.split(report.splitlines()[-1])[2:])) == [report]


def test_the_fix_passes_every_seed(tmp_path):
    assert "= 10 passed in" in run_pytest(f"{PROGRAM}\n\n{FIX}", tmp_path)
