"""Every command in every supported setup: it works, or it is refused with a message that names the cause."""

from collections.abc import Iterator, Mapping
from contextlib import nullcontext, suppress

import pytest

from tests.setups.clusters import SETUPS, Cluster, Setup, Workshop
from tests.setups.commands import ROWS, Cell, ForRootToo, Row, RowEnded, all_commands

pytestmark = pytest.mark.process


def each(commands: str, pattern: str) -> dict[str, str]:
    return dict.fromkeys(commands.split(", "), pattern)


_FOR_ROOT = ", ".join(
    [
        *(command for name in ("users", "users_file", "membership", "downgrade") for command in ROWS[name].commands),
        "join, move-leader, compaction, defrag, alarm disarm, endpoint hashkv, auth disable",
        "backup run, standby follow, standby status, standby unfence, standby promote, standby rejoin",
    ]
)
_FOR_USERS = ", ".join(
    [
        *(
            command
            for name in ("keys", "undo", "leases", "locks", "queues", "load_tests")
            for command in ROWS[name].commands
        ),
        "watch, export, import, make-mirror, backup restore-prefix, endpoint health, endpoint status --cluster",
        "member list, top, top --clients, alarm list, auth status, auth enable",
    ]
)
_NOT_THE_LEADER = {"move-leader": "no leader endpoint given"}
_NO_TOKEN = {"a request through grpc-proxy start": "user name is empty"}  # the proxy does not forward common names

REFUSALS: dict[str, dict[str, str]] = {
    "certificate-user": _NO_TOKEN,
    "not-root": each(f"{_FOR_ROOT}, snapshot save, snapshot save --every, top --clients", "permission denied"),
    "follower": _NOT_THE_LEADER,
    "learner": each(f"{_FOR_ROOT}, {_FOR_USERS}", "(for|is a) learner") | _NOT_THE_LEADER,
    "grpc-port": each("endpoint health --http, check datascale", ForRootToo("HTTP 404")),
    "http-port": {"grpc-proxy start": ForRootToo("does not serve gRPC")},
    "unix": {"gateway start": ForRootToo("expected HOST:PORT")},
    # These commands report on each endpoint, or use only the first.
    "broken-url": {
        **each(
            "defrag, endpoint health, endpoint health --http, endpoint status, endpoint hashkv", "Connection refused"
        ),
        "check datascale": "Connection refused",
        "endpoint status --cluster": ForRootToo("Connection refused"),
    },
    "gateway": _NO_TOKEN,
    "grpc-proxy": each("join, member replace, top, top --clients", "is a gRPC proxy"),
    "etcd-proxy": {
        **each("join, member replace, top, top --clients", "is a gRPC proxy"),
        **each(
            "standby follow, standby status, standby unfence, standby promote, standby rejoin",
            "unknown service trioetcdpb.Standby",
        ),
        **each("history, history --deletions, undo", "is etcd's gRPC proxy"),
        "member promote": "not implemented",
    },
}


def run(row: Row, shared: Cluster, refusals: Mapping[str, str]) -> None:
    workshop = shared.workshop
    own = workshop.cluster(shared.setup) if row.has_own_cluster else nullcontext(shared)
    with own as cluster, workshop.launcher.scope():
        cell = Cell(cluster, row.commands, refusals)
        with suppress(RowEnded):
            row.run(cell)
    assert cell.not_run == set()


@pytest.fixture(scope="module", params=SETUPS)
def shared(request: pytest.FixtureRequest, workshop: Workshop) -> Iterator[tuple[str, Cluster]]:
    with workshop.cluster(SETUPS[request.param]) as cluster:
        yield request.param, cluster


@pytest.mark.parametrize("name", [name for name, row in ROWS.items() if not row.needs_no_cluster])
def test_row(shared: tuple[str, Cluster], name: str) -> None:
    setup, cluster = shared
    run(ROWS[name], cluster, REFUSALS.get(setup, {}))


@pytest.mark.parametrize("name", [name for name, row in ROWS.items() if row.needs_no_cluster])
def test_row_that_no_setup_affects(workshop: Workshop, name: str) -> None:
    with workshop.cluster(Setup()) as cluster:
        run(ROWS[name], cluster, {})


def test_every_command_has_a_row() -> None:
    in_rows = {command.partition(" --")[0] for row in ROWS.values() for command in row.commands}
    # `cluster` chooses its own setup, and tests/process/test_local_cluster.py runs it. `check DIRECTORY` has no name.
    assert in_rows ^ all_commands().keys() == {"cluster", "check"}
