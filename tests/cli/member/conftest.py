from pathlib import Path

import pytest


@pytest.fixture(autouse=True)
def leave_the_checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The default data directories are relative, and a user who follows the manual has real ones in the checkout."""
    monkeypatch.chdir(tmp_path)
