"""Runs the slow tests that CI leaves out, which `long_tests.txt` lists. Further arguments go to pytest."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Collection
from pathlib import Path

from tests.harness.releases import PREVIOUS

LIST = Path(__file__).with_suffix(".txt")


def find_long(ids: Collection[str]) -> tuple[set[str], list[str]]:
    """Return the test IDs that are listed, and the lines that match none."""
    text = LIST.read_text().replace("<previous>", re.escape(PREVIOUS))
    lines = [line for line in text.splitlines() if line and not line.startswith("#")]
    matches = {line: {*filter(re.compile(f"tests/{line}").match, ids)} for line in lines}
    return set().union(*matches.values()), [line for line, found in matches.items() if not found]


if __name__ == "__main__":
    options = " ".join(["--long=only", *sys.argv[1:]])
    sys.exit(
        subprocess.run(["make", "test-all", f"PYTEST_ARGS={options}"], cwd=LIST.parents[1], check=False).returncode
    )
