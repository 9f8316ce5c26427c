"""Creates virtual environments, and installs the package in them."""

import os
import subprocess
import sys
from pathlib import Path

from tests.harness.tiers import NETWORK, need

ROOT = Path(__file__).parents[2]
PINNED = ("--constraint", ROOT / "constraints.txt")
NEWEST_PYTHON = "3.15"


def run(*command: str | Path, cwd: Path | None = None, status: int = 0) -> str:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PYTEST"))}
    done = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout


def uv(*arguments: str | Path) -> str:
    need(NETWORK)
    return run(sys.executable, "-m", "uv", "--no-python-downloads", *arguments)


def install(folder: Path, *requirements: str | Path, python: str | Path = sys.executable) -> Path:
    uv("venv", "--no-project", "--python", python, folder / ".venv")
    uv("pip", "install", "--python", folder / ".venv", *requirements)
    return folder / ".venv/bin/python"


def simulating(platform: str) -> dict[str, str]:
    """Return the variables with which a Python process hides from trioetcd the APIs that a platform lacks."""
    return {"SIMULATED_PLATFORM": platform, "PYTHONPATH": str(Path(__file__).with_name("simulated"))}
