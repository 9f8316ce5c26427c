"""A short run of the storage model test. `tests/installation` repeats it with the other LevelDB binding."""

import subprocess
import sys

import pytest

from tests.harness.servers import REPOSITORY
from tests.harness.tiers import require


@pytest.mark.always
def test_the_storage_stack_matches_its_model():
    require("cc")
    command = [sys.executable, "-m", "tests.storage.model", "--seed=0", "--count=16"]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Seeds 0 to 15 passed" in done.stdout
    for step in ("power loss", "install", "barrier_over_two_logs", "defragment", "use_reader"):
        assert f"'{step}'" in done.stdout
