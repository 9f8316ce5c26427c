"""Runs pytest in a folder that stands for a user's project."""

import os
import re
import subprocess
import sys
from pathlib import Path

OURS = "-ptrioetcd.testing.fixtures"


def run_pytest(folder: Path, *arguments: str, **variables: str) -> str:
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "COLUMNS": "200"} | variables
    command = [sys.executable, "-m", "pytest", "--tb=short", *arguments]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def reports(output: str) -> dict[str, str]:
    """Return the report of each test that failed, by its name."""
    _, *parts = re.split(r"^_+ (?:ERROR at \w+ of )?(?:Test\w+\.)?(test_\S+) _+$", output, flags=re.MULTILINE)
    return dict(zip(parts[::2], parts[1::2], strict=True))
