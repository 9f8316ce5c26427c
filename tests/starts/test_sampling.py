"""What a partial run of the enumeration compares and records. Stand-ins supply the cells."""

import re
import subprocess
import sys
from argparse import Namespace

import pytest

from tests.harness.releases import PREVIOUS
from tests.harness.servers import REPOSITORY
from tests.starts import __main__ as starts
from tests.starts import table
from tests.starts.cases import SUITES, Case, cases_of

RECORDED = table.read_table()


@pytest.fixture
def path(tmp_path, monkeypatch):
    """A copy of the table in which the mixed suites were recorded beside an older release."""
    (path := tmp_path / "outcomes.txt").write_text(
        re.sub(r"member runs \S+", "member runs 0.7.0.", table.PATH.read_text())
    )
    monkeypatch.setattr(table, "PATH", path)
    return path


def use_cells(monkeypatch, ours=None, theirs=None):
    """Let each case have its recorded cell, except those that are given. Return the cases of the earlier release."""
    compared = []

    def run(case, release=None, order=None):
        if release and not order:
            compared.append(str(case))
        return ((theirs if release else ours) or {}).get(str(case), RECORDED[case])

    monkeypatch.setattr(starts, "run", run)
    return compared


def sample(*names):
    arguments = Namespace(sample_seconds=float("inf"), sample_seed=0)
    return starts.sample(starts.InProcess(), [SUITES[name] for name in names], arguments, PREVIOUS)


def test_a_sample_compares_only_cells_that_differ_and_records_nothing(path, monkeypatch, capsys):
    before, compared = path.read_text(), use_cells(monkeypatch, {"busy/EEI": "+++u", "mixed-first/III": "++."})
    assert RECORDED[Case.parse("busy/EEI")] != "+++u"
    sample("busy", "mixed-first")
    assert compared == ["busy/EEI"]
    assert capsys.readouterr().out.count("Differs, ") == 2
    assert path.read_text() == before


@pytest.mark.parametrize(
    ("ours", "theirs", "failures"),
    [
        ({}, {}, 0),
        ({"busy/EEI": "+++u"}, {"busy/EEI": "+++u"}, 0),
        ({"busy/EEI": "+++u"}, {"busy/EEI": "+++"}, 1),
        ({"busy/III": "+++u"}, {"busy/III": "+++u"}, 1),  # IDENTITY.md does not list it
    ],
)
def test_a_sample_fails_on_an_outcome_that_is_unlisted_or_worse(monkeypatch, ours, theirs, failures):
    use_cells(monkeypatch, ours, theirs)
    assert sample("busy") == failures


def test_only_a_complete_run_of_a_suite_gives_it_a_new_title(path, monkeypatch):
    before, mixed = path.read_text(), SUITES["mixed-first"]
    use_cells(monkeypatch, {str(next(cases_of(mixed))): "++."})
    starts.enumerate_all(starts.InProcess(), [SUITES["shared-wal"]], 1)
    starts.enumerate_all(starts.InProcess(), [mixed], 2)
    assert path.read_text() == before
    starts.enumerate_all(starts.InProcess(), [mixed], 1)
    assert re.findall(r"member runs (\S+)\.", path.read_text()) == [PREVIOUS, "0.7.0", "0.7.0"]
    assert table.read_table()[next(cases_of(mixed))] == "++."


@pytest.mark.process
def test_a_case_runs_in_a_worker_process():
    options = ["--suite", "busy", "--every", "100000", "--jobs", "1", "--root-password"]  # which records nothing
    subprocess.run([sys.executable, "-m", "tests", "starts", *options], cwd=REPOSITORY, check=True)
