"""Runs the story of docs/PYTEST.md: a program, the report of a seed that breaks it, and the fix.

Changes to the client or the server shift what a seed does. `python -m tests.manual.story` updates the page's report.
"""

import os
import re
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.harness.servers import REPOSITORY

PAGE = REPOSITORY / "docs" / "PYTEST.md"
PROGRAM, REPORT, FIX = re.findall(r"^```\w+ story\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)


def run_pytest(code: str, folder: Path, *arguments: str) -> str:
    """Run the code as a test module of a new project, and return pytest's output."""
    (folder / "test_billing.py").write_text(code)
    command = [sys.executable, "-m", "pytest", "-p", "trioetcd.testing.fixtures", "--tb=short", *arguments]
    environment = os.environ | {
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "COLUMNS": "80",
        "PYTHONHASHSEED": "0",
        "TZ": "UTC",
    }
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def reports(output: str) -> list[str]:
    """Return the error, the faults and the command of each failure, without the dates."""
    pattern = r"^(E +assert [^\n]*\n).*?^(-+ etcd faults .*?--etcd-start=\S+\n)"
    found = re.findall(pattern, output, re.MULTILINE | re.DOTALL)
    return [error + re.sub(r"^\d+-\d+-\d+ ", "", rest, flags=re.MULTILINE) for error, rest in found]


def fits_the_text(report: str) -> bool:
    """The page explains a number that was used twice, because of a single long freeze."""
    return report.count("freeze  process=") == 1


def main() -> None:
    with TemporaryDirectory() as folder:
        report = min(
            filter(fits_the_text, reports(run_pytest(PROGRAM, Path(folder), "--etcd-start=2030-01-01T09:00Z"))), key=len
        )
    PAGE.write_text(PAGE.read_text().replace(f"```text story\n{REPORT}```", f"```text story\n{report}```"))


if __name__ == "__main__":
    main()
