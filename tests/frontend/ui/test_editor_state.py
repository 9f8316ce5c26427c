"""Runs the seeded model in `editor_model.js` on the editor's state, and on copies of it with planted bugs."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.harness.servers import REPOSITORY
from tests.harness.tiers import require

SEEDS = 500


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    shutil.copytree(REPOSITORY / "trioetcd" / "frontend" / "ui" / "static", tmp_path, dirs_exist_ok=True)
    shutil.copy(Path(__file__).with_name("editor_model.js"), tmp_path)
    (tmp_path / "package.json").write_text('{"type": "module"}')
    return tmp_path


def run_model(folder: Path) -> subprocess.CompletedProcess[str]:
    command = [require("node"), "editor_model.js", str(SEEDS)]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


def test_writes_replace_only_seen_versions_change_only_edited_bytes_and_are_reported_truly(folder: Path) -> None:
    result = run_model(folder)
    assert result.returncode == 0, result.stderr
    counts = json.loads(result.stdout)
    assert min(counts[name] for name in ("written", "conflicts", "lost", "saved")) > SEEDS


@pytest.mark.parametrize(
    ("correct", "planted", "finding"),
    [
        ("if (!this.hasConflict) this.theirs = latest;", "this.base = latest;", "unseen revision"),
        ("if (!this.hasConflict) this.theirs = latest;", "this.theirs = latest;", "unseen revision"),
        ("keepLineEnds(this.draft.text, typed, caret, this.lineEnd)", "typed", "bytes that were not edited"),
        ('this.isEdited ? ["warn", "Unsaved changes."] : this.note', "this.note", '"Saved." is untrue'),
        ("(this.isEdited && !isStored)", "false", "a draft was lost"),
        (
            "isOwn = this.unconfirmed.some((bytes) => isEqual(bytes, latest?.bytes))",
            "isOwn = this.unconfirmed.length",
            "unseen revision",
        ),
    ],
)
def test_the_model_finds_a_planted_bug(folder: Path, correct: str, planted: str, finding: str) -> None:
    source = (folder / "editor.js").read_text()
    assert source.count(correct) == 1
    (folder / "editor.js").write_text(source.replace(correct, planted))
    assert finding in run_model(folder).stderr.partition("AssertionError")[2]
