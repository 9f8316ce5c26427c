"""The seeded models and enumerations. `pytest tests/simulation/test_models.py --seeds FIRST:COUNT` runs other seeds.

A model raises if a rule is violated, and returns counts of what it has reached. Beside each model, other tests run
fixed seeds that are known to reach its rare states.
"""

import subprocess
import sys
from itertools import product
from pkgutil import resolve_name
from random import Random

import pytest

from tests.cli import answers as command_answers
from tests.client import answers
from tests.client.disturbances import DISTURBANCES
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import require

COMPONENTS = {
    "state": "tests.storage.state_model.scenario:run_seed",
    "wal": "tests.storage.wal.wal_model:run_seed",
    "members": "tests.node.reconfig.members_model:run_seed",
    "accounts": "tests.node.auth.accounts_model:run_seed",
}
CLUSTERS = {
    "standby": "tests.tools.standby.simulation:run_seed",
    "standby_mistakes": "tests.tools.standby.mistakes:run_seed",
    "backup": "tests.tools.backup.simulation:run_backup_seed",
    "backup_mistakes": "tests.tools.backup.mistakes:run_seed",
    "backup_overlap": "tests.tools.backup.overlap:run_seed",
    "member_mistakes": "tests.startup.test_random_mistakes:run_seed",
    "routine_events": "tests.node.identity.test_routine_events:run_seed",
    "lost_writes": "tests.simulation.lost_writes:run_seed",
}


def cell_of(seed, *axes):
    """Choose one combination. Consecutive seeds repeat none until they have covered all."""
    cells = list(product(*axes))
    Random(0).shuffle(cells)
    return cells[seed % len(cells)]


@pytest.mark.parametrize("model", COMPONENTS)
def test_a_component_matches_its_model(model, drawn_seed):
    assert resolve_name(COMPONENTS[model])(drawn_seed)


@pytest.mark.parametrize("model", CLUSTERS)
def test_a_cluster_keeps_the_rules_of_its_model(model, drawn_seed):
    assert resolve_name(CLUSTERS[model])(drawn_seed)


def test_a_drawn_area_of_the_engine_matches_its_model(drawn_seed):
    """It needs a process of its own, because a preloaded library records its syncs."""
    require("cc")
    command = [sys.executable, "-m", "tests.storage.model", f"--seed={drawn_seed}", "--count=1"]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_drawn_client_operation_survives_a_disturbance_of_each_request(drawn_seed):
    answers.disturb_everywhere(*cell_of(drawn_seed, answers.ROWS, answers.WIRES, DISTURBANCES))  # raises otherwise


def test_a_drawn_command_survives_a_disturbance_of_each_request(drawn_seed):
    cell = cell_of(drawn_seed, command_answers.ROWS, command_answers.WIRES, DISTURBANCES)
    assert command_answers.disturb_everywhere(*cell)[1] == [], cell
