"""Every command and setting that the product prints works as printed, in every setup to which it applies."""

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.setups.clusters import SETUPS, Cluster, Workshop
from tests.setups.printed_rows import ROWS
from tests.setups.printed_sites import printed_commands
from tests.setups.terminal import Terminal
from trioetcd.api import messages as m

_LINES = Path(__file__).with_name("printed_places.txt").read_text().splitlines()
PLACES = [line.split(" | ") for line in _LINES if line and not line.startswith("#")]


@pytest.fixture(scope="module")
def shared(request: pytest.FixtureRequest, workshop: Workshop) -> Iterator[Cluster]:
    with workshop.cluster(SETUPS[request.param]) as cluster:
        yield cluster


def remove_added_members(cluster: Cluster) -> None:
    for one in cluster.admin.member_list().members:
        if one.name not in (cluster.leader.name, cluster.member.name):
            cluster.admin.call(m.MemberRemoveRequest(ID=one.ID))


@pytest.mark.process
@pytest.mark.parametrize(
    ("shared", "name"),
    [(setup, name) for setup in SETUPS for name, row in ROWS.items() if row.applies(SETUPS[setup])],
    indirect=["shared"],
    scope="module",
)
def test_row(shared: Cluster, name: str) -> None:
    row, workshop, pasted = ROWS[name], shared.workshop, set[str]()
    with ExitStack() as stack:
        stack.enter_context(workshop.launcher.scope())
        if row.own_cluster is None:
            stack.callback(remove_added_members, cluster := shared)  # while they still run, and can vote
        else:
            cluster = stack.enter_context(workshop.cluster(row.own_cluster(shared.setup)))
        row.run(Terminal(cluster, pasted))
    assert pasted >= {command for _, command, test in PLACES if test == name}


def test_every_printed_command_is_run_by_a_test() -> None:
    found, listed = printed_commands(), Counter(f"{file}: {command}" for file, command, _ in PLACES)
    new, gone = [*found - listed], [*listed - found]
    assert not new, "write a row or a test that runs each, and add it to printed_places.txt"
    assert not gone, "remove these from printed_places.txt"


def test_the_named_tests_exist() -> None:
    for test in {test for *_, test in PLACES if test not in ROWS and not test.startswith("none: ")}:
        file, _, name = test.partition("::")
        assert re.search(rf"def {name}\(", (Path(__file__).parents[1] / file).read_text()), test
