"""The Makefile's choice of Python, and the dependencies that each target installs. Nothing is really installed."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.servers import REPOSITORY
from tests.harness.tiers import require


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    for name in ("Makefile", "pyproject.toml", "constraints.txt"):
        shutil.copy(REPOSITORY / name, tmp_path)
    return tmp_path


def make(clone: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [require("make"), *arguments]
    environment = {"PATH": os.environ["PATH"]}  # an outer `make` passes its variables through the environment
    return subprocess.run(command, cwd=clone, env=environment, capture_output=True, text=True, check=False)


def fake_python(path: Path, minor: int) -> Path:
    """Create an interpreter that has no packages, supports only `-c`, and reports another version."""
    path.parent.mkdir(parents=True, exist_ok=True)
    prelude = f"import sys, sysconfig; sysconfig.get_config_vars(); sys.version_info = (3, {minor}, 0)"
    path.write_text(f'#!/bin/sh\n[ "$1" = -c ] && exec {sys.executable} -S -c "{prelude}; $2"\n')
    path.chmod(0o755)
    return path


def test_the_first_python_that_can_run_a_member_is_chosen(clone: Path) -> None:
    candidates = [clone / "missing", *(fake_python(clone / f"python3.{minor}", minor) for minor in (15, 10, 13, 12))]
    output = make(clone, "--dry-run", "serve", f"PYTHONS={' '.join(map(str, candidates))}").stdout
    assert f"{clone}/python3.13 -m venv" in output


def test_serve_refuses_a_python_without_leveldb_before_it_installs(clone: Path) -> None:
    done = make(clone, "serve", f"PYTHON={fake_python(clone / 'python3.15', 15)}")
    assert done.returncode != 0
    assert "make clean serve PYTHON=" in done.stdout
    assert "venv" not in done.stdout.replace(".venv", "")


def test_serve_judges_an_existing_environment_by_its_own_python(clone: Path) -> None:
    fake_python(clone / ".venv/bin/python", 15)
    done = make(clone, "serve", f"PYTHON={fake_python(clone / 'python3.13', 13)}")
    assert done.returncode != 0
    assert ".venv/bin/python cannot run a member" in done.stdout


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("serve", {"."}),
        ("format", {"format"}),
        ("docs", {"docs"}),
        ("lint", {".", "lint"}),
        ("test", {".", "lint", "test"}),
        ("bench", {".", "lint", "test", "bench"}),
    ],
)
def test_a_target_installs_only_what_it_needs(clone: Path, target: str, expected: set[str]) -> None:
    output = make(clone, "--dry-run", target, "PYTHON=python3").stdout
    assert set(re.findall(r"--(?:group|editable) (\S+)", output)) == expected
