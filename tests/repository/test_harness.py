"""The test tiers, and the direction of imports between the tests, the benchmarks and their harness."""

import os
import re
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.__main__ import RUNNERS
from tests.harness import seeds
from tests.harness.import_contract import violations
from tests.harness.servers import REPOSITORY
from tests.harness.work import Counts

SAMPLE = """
import os
import pytest
from tests.harness.tiers import Unavailable, require

@pytest.fixture(scope="module")
def shell(): return require("sh")

def test_plain(): pass
def test_external(): require("sh")
def test_fixture(shell): pass
def test_missing(): require("no-such-program")

def test_privileged():
    if not os.environ["IS_ROOT"]: raise Unavailable("needs root")

@pytest.mark.trio
async def test_async(): require("sh")

@pytest.mark.slow
def test_slow(): pass

@pytest.mark.slow(unless={"seed": 0})
@pytest.mark.parametrize("seed", [0, 1])
def test_seeded(seed): pass

@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("row", [0, 1, 2, 3, pytest.param(4, marks=pytest.mark.slow)])
def test_matrix(row): pass
"""
LONG = """
import pytest

def test_plain(): pass

@pytest.mark.long
def test_long(): pass

@pytest.mark.long(ci_cases=2)
@pytest.mark.long(when=lambda row: row == 4)
@pytest.mark.parametrize("row", range(5))
def test_matrix(row): pass
"""
COSTLY = """
import subprocess, sys, pytest

@pytest.mark.parametrize("case", ["a b", "c"])
def test_costly(case): subprocess.run([sys.executable, "-Sc", "import time\\nwhile time.process_time() < 0.13: pass"])

def test_cheap(): pass
"""


@pytest.mark.slow
def test_each_test_runs_in_either_the_quick_or_the_remaining_tier(tmp_path: Path) -> None:
    shutil.copy(REPOSITORY / "tests/conftest.py", tmp_path)
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    (tmp_path / "pytest.ini").touch()

    def run(tier: str, ci: str = "", is_root: str = "yes") -> tuple[set[str], str]:
        command = [sys.executable, "-m", "pytest", "-rpsf", "--numprocesses=1", tier, tmp_path]
        environment = os.environ | {"CI": ci, "IS_ROOT": is_root}
        done = subprocess.run(command, cwd=REPOSITORY, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == ("FAILED" in done.stdout), done.stdout
        return set(re.findall(r"PASSED .*::test_(\S+)", done.stdout)), done.stdout

    passed, output = run("--quick", ci="true")
    matrix = {f"matrix[{row}]" for row in range(5)}
    sample = passed & matrix
    assert sample in ({"matrix[0]", "matrix[2]"}, {"matrix[1]", "matrix[3]"})
    assert passed - sample == {"plain", "privileged", "seeded[0]"}
    assert "9 deferred" in output
    assert run("--quick", is_root="")[0] == passed - {"privileged"}  # as in .ci/test-as-user
    passed, output = run("--remaining")
    assert passed == {"privileged", "external", "fixture", "async", "slow", "seeded[1]"} | (matrix - sample)
    assert "no-such-program is not installed" in output
    assert "FAILED" not in output
    _, output = run("--remaining", ci="true")
    assert re.findall(r"FAILED .*::test_(\S+)", output) == ["missing"]


@pytest.mark.slow
def test_each_test_runs_either_in_ci_or_before_a_release(tmp_path: Path) -> None:
    shutil.copy(REPOSITORY / "tests/conftest.py", tmp_path)
    (tmp_path / "test_sample.py").write_text(LONG)
    (tmp_path / "pytest.ini").touch()

    def collect(long: str) -> set[str]:
        command = [sys.executable, "-m", "pytest", "-q", "--collect-only", f"--long={long}", tmp_path]
        done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=True)
        return set(re.findall(r"::test_(\S+)", done.stdout))

    in_ci = collect("exclude")
    assert in_ci in ({"plain", "matrix[0]", "matrix[2]"}, {"plain", "matrix[1]", "matrix[3]"})
    assert collect("only") == {"long", *(f"matrix[{row}]" for row in range(5))} - in_ci


def importers(folder: str, module_pattern: str) -> list[Path]:
    statement = re.compile(rf"^ *(?:from|import) {module_pattern}", re.MULTILINE)
    return [path for path in (REPOSITORY / folder).rglob("*.py") if statement.search(path.read_text())]


@pytest.mark.parametrize(
    ("file", "statement", "is_allowed"),
    [
        ("tests/node/test_a.py", "from tests.node.test_b import helper", False),
        ("tests/node/helpers.py", "from tests.node import test_b", False),
        ("tests/node/test_a.py", "def f(): import tests.node.test_b", False),
        ("tests/node/test_a.py", "from tests.node.helpers import helper", True),
        ("bench/a.py", "from tests.node.helpers import helper", False),
        ("tests/harness/a.py", "from tests import node", False),
        ("bench/a.py", "from tests.harness.servers import Server", True),
    ],
)
def test_the_import_contract_reports_each_kind_of_violation(tmp_path, file, statement, is_allowed) -> None:
    (tmp_path / file).parent.mkdir(parents=True)
    (tmp_path / file).write_text(statement)
    assert len(list(violations(tmp_path))) == (not is_allowed)


def test_only_benchmark_tests_import_the_benchmarks() -> None:
    assert {path.parent for path in importers("tests", r"bench\b")} == {REPOSITORY / "tests/bench"}


@pytest.mark.slow
def test_the_costs_of_a_functions_cases_and_their_processes_are_added_up(tmp_path: Path) -> None:
    shutil.copy(REPOSITORY / "tests/conftest.py", tmp_path)
    (tmp_path / "test_sample.py").write_text(COSTLY)
    (tmp_path / "pytest.ini").touch()
    (costs := tmp_path / "costs.txt").write_text("9 9 test_of_an_earlier_run\n")
    for words in (["pytest", "--numprocesses=1", f"--costs={costs}", tmp_path], ["tests", "costs", costs]):
        output = subprocess.check_output([sys.executable, "-m", *words], cwd=REPOSITORY, text=True)
    assert re.search(r" 2  test_sample.py::test_costly$", output, re.MULTILINE)
    assert re.search(r"^\d of 2 use ", output, re.MULTILINE)


def test_every_long_run_exists() -> None:
    assert [name for name, (module, _) in RUNNERS.items() if not find_spec(module)] == []
    command = [sys.executable, "-m", "tests", "wal", "--seed=0", "--count=1"]
    assert b"Seeds 0 to 0 passed" in subprocess.run(command, cwd=REPOSITORY, capture_output=True, check=True).stdout


@pytest.fixture
def run_failing_seed(monkeypatch):
    """Return a function that runs seed 7, which raises the given error, and returns the exit code."""
    monkeypatch.setattr(sys, "argv", ["seeds", "--seed=7", "--count=1"])
    monkeypatch.setattr(seeds, "signal", Mock())  # its timer would outlive the test
    return lambda error: seeds.run_seeds(Mock(side_effect=error), None)


def in_nursery(error):
    return BaseExceptionGroup("", [error])


@pytest.mark.parametrize("wrap", [lambda error: error, in_nursery], ids=["bare", "in a nursery"])
@pytest.mark.parametrize("kind", [AssertionError, pytest.fail.Exception])
def test_a_failed_seed_is_reported_with_its_symptom(run_failing_seed, capsys, kind, wrap):
    assert run_failing_seed(wrap(kind("a symptom"))) == 1
    assert capsys.readouterr().out.startswith(f"FAILED seed 7: {kind.__name__}: a symptom\n")


def test_an_interrupted_seed_has_not_failed(run_failing_seed):
    with pytest.RaisesGroup(KeyboardInterrupt) as raised:
        run_failing_seed(in_nursery(KeyboardInterrupt()))
    assert raised.value.__notes__ == ["in seed 7"]


def test_the_smoke_list_names_existing_tests() -> None:
    for line in (REPOSITORY / "tests" / "smoke.txt").read_text().splitlines():
        path, _, name = line.partition("::")
        assert (REPOSITORY / path).exists(), line
        assert not name or f"def {name.partition('[')[0]}(" in (REPOSITORY / path).read_text(), line


def test_bytecodes_are_counted_from_a_functions_first_call():
    def add():
        total = 0
        for number in range(100):
            total += number

    def count():
        counts, former = Counts(), sys.gettrace()
        sys._getframe().f_trace_opcodes = True
        sys.settrace(counts.trace)
        add()
        sys.settrace(former)
        ((bytecodes, _),) = counts.by_function().values()
        return bytecodes

    assert count() == count() > 500
