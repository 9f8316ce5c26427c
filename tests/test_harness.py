"""The test tiers, and the direction of imports between the tests, the benchmarks and their harness."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.servers import REPOSITORY

SAMPLE = """
import pytest
from tests.harness.tiers import require

@pytest.fixture(scope="module")
def shell(): return require("sh")

def test_plain(): pass
def test_external(): require("sh")
def test_fixture(shell): pass
def test_missing(): require("no-such-program")

@pytest.mark.trio
async def test_async(): require("sh")

@pytest.mark.slow
def test_slow(): pass

@pytest.mark.slow(unless={"seed": 0})
@pytest.mark.parametrize("seed", [0, 1])
def test_seeded(seed): pass
"""


@pytest.mark.slow
def test_each_test_runs_in_either_the_quick_or_the_remaining_tier(tmp_path: Path) -> None:
    shutil.copy(REPOSITORY / "tests/conftest.py", tmp_path)
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    (tmp_path / "pytest.ini").touch()

    def run(tier: str) -> tuple[set[str], str]:
        command = [sys.executable, "-m", "pytest", "-rps", "--numprocesses=1", tier, tmp_path]
        output = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=True).stdout
        return set(re.findall(r"PASSED .*::test_(\S+)", output)), output

    passed, output = run("--quick")
    assert passed == {"plain", "seeded[0]"}
    assert "6 deferred" in output
    passed, output = run("--remaining")
    assert passed == {"external", "fixture", "async", "slow", "seeded[1]"}
    assert "no-such-program is not installed" in output


def importers(folder: str, module_pattern: str) -> list[Path]:
    statement = re.compile(rf"^ *(?:from|import) {module_pattern}", re.MULTILINE)
    return [path for path in (REPOSITORY / folder).rglob("*.py") if statement.search(path.read_text())]


@pytest.mark.parametrize("folder", ["bench", "tests/harness"])
def test_benchmarks_and_the_harness_import_only_the_harness_from_the_tests_package(folder: str) -> None:
    assert importers(folder, r"tests\b(?!\.harness)") == []


def test_only_benchmark_tests_import_the_benchmarks() -> None:
    assert {path.parent for path in importers("tests", r"bench\b")} == {REPOSITORY / "tests/bench"}
