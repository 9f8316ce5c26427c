"""The long runs, and the direction of imports between the tests, the benchmarks and their harness."""

import re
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


def test_every_long_run_exists() -> None:
    assert [name for name, (module, _) in RUNNERS.items() if not find_spec(module)] == []
    model = "tests.storage.wal.wal_model:run_seed"
    command = [sys.executable, "-m", "tests.harness.seeds", model, "--seed=0", "--count=1"]
    assert b"Seeds 0 to 0 passed" in subprocess.run(command, cwd=REPOSITORY, capture_output=True, check=True).stdout


@pytest.fixture
def run_failing_seed(monkeypatch):
    """Return a function that runs seed 7, which raises the given error, and returns the exit code."""
    monkeypatch.setattr(sys, "argv", ["seeds", "--seed=7", "--count=1"])
    monkeypatch.setattr(seeds, "signal", Mock())  # its timer would outlive the test
    return lambda error: seeds.run_seeds(Mock(side_effect=error))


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
