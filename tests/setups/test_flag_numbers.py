"""Zero, a negative and a huge value for every numeric flag of a member.

A row shows, for the four values of `number_rows.py`, whether the member starts (+) or refuses the flag (-). The rows
are etcd 3.7's, unless a comment says otherwise.
"""

import re
from collections.abc import Iterator

import pytest

from tests.setups.clusters import Cluster, Setup, Workshop
from tests.setups.number_rows import DURATIONS, INTEGERS
from trioetcd.api import messages as m
from trioetcd.client import blocking, put_op
from trioetcd.config.flags import BY_NAME, FLAGS, Kind, Support

pytestmark = pytest.mark.process

_NUMERIC = (Kind.INTEGER, Kind.DURATION)
# A duration beyond 64 bits is harmless, because durations are floats here. etcd refuses it.
ROWS = {
    "snapshot-count": "+-+-",
    "snapshot-catchup-entries": "+-+-",
    "heartbeat-interval": "----",
    "election-timeout": "----",
    "max-snapshots": "+-+-",
    "max-wals": "+-+-",
    "max-txn-ops": "--+-",  # with 0, etcd starts and refuses every transaction
    "max-request-bytes": "--+-",  # with 0 or the largest, etcd starts and serves nothing
    "quota-backend-bytes": "+++-",
    "memory-budget-bytes": "--+-",  # not in etcd
    "memory-limit-bytes": "+-+-",  # not in etcd
    "max-concurrent-streams": "+---",
    "max-learners": "+-+-",
    "auth-token-ttl": "+-+-",
    "bcrypt-cost": "+++-",  # etcd refuses a negative one, which selects the default here, as any other out of range
    "self-signed-cert-validity": "----",  # etcd's date wraps around
    "distributed-tracing-sampling-rate": "+---",
    "auto-compaction-retention": "+-++",  # with the largest, etcd's period wraps around and it compacts constantly
    "grpc-keepalive-min-time": "++++",
    "grpc-keepalive-interval": "++++",
    "grpc-keepalive-timeout": "++++",
    "warning-unary-request-duration": "++++",
    "warning-apply-duration": "++++",
    "watch-progress-notify-interval": "++++",
    "corrupt-check-time": "++++",  # etcd panics if it is negative
    "compact-hash-check-time": "++++",  # etcd refuses 0 and less, which disable the check here
    "discovery-dial-timeout": "++++",
    "discovery-request-timeout": "++++",
    **{flag.names[-1]: "++++" for flag in FLAGS.values() if flag.support is Support.IGNORED and flag.kind in _NUMERIC},
}


def enabling(registry: Cluster) -> list[str]:
    """Return the flags without which some of the others are not read."""
    collector = f"--distributed-tracing-address={registry.broken_url.removeprefix('http://')}"
    return ["--feature-gates=CompactHashCheck=true", "--peer-auto-tls", "--enable-distributed-tracing", collector]


def flags(column: int, sign: str) -> list[str]:
    return [
        f"--{name}={(DURATIONS if BY_NAME[name].kind is Kind.DURATION else INTEGERS)[column]}"
        for name, row in ROWS.items()
        if row[column] == sign
    ]


def test_every_numeric_flag_has_a_row() -> None:
    numeric = {
        flag.names[-1] for flag in FLAGS.values() if flag.kind in _NUMERIC and flag.support is not Support.REFUSED
    }
    assert numeric - ROWS.keys() == set(), "add each new numeric flag to ROWS, with its outcome for each extreme value"


@pytest.fixture(scope="module")
def registry(workshop: Workshop) -> Iterator[Cluster]:
    with workshop.cluster(Setup()) as cluster:
        yield cluster


@pytest.mark.parametrize("column", range(4), ids=INTEGERS)
def test_refused_values_are_named_and_create_nothing(registry: Cluster, column: int) -> None:
    member = registry.new_member(f"refused-{column}")
    secure = [flag.replace(member.peer_url, member.peer_url.replace("http", "https")) for flag in member.all_flags]
    for flag in flags(column, "-"):
        with registry.workshop.launcher.scope():
            process = registry.workshop.start("serve", *secure, *enabling(registry), flag)
            process.until(lambda: process.has_exited() or "ready to serve" in process.stderr)  # noqa: B023
        assert process.code in (1, 2), str(process)
        assert re.search(f"(?m)^(trioetcd|Error): .*{flag.partition('=')[0]}", process.stderr), str(process)
        assert "Traceback" not in process.stderr, str(process)
        assert not (member.data_dir / "member" / "wal").exists()


@pytest.mark.parametrize("column", range(4), ids=INTEGERS)
def test_a_member_works_with_all_accepted_values(registry: Cluster, column: int) -> None:
    member = registry.new_member(f"accepted-{column}")
    registry.admin.put(f"/_etcd/registry/{member.name}/_config/size", "1")
    discovery = (f"--discovery-endpoints={registry.endpoints}", f"--discovery-token={member.name}")
    with registry.workshop.launcher.scope():
        registry.serve(member, *enabling(registry), *discovery, *flags(column, "+"))
        with registry.client_of(member) as client:
            client.put("k", "first")
            assert client.txn(success=[put_op("k", "x" * 100_000), put_op("other", "")]).succeeded
            with client.watch("k", start_revision=2, progress_notify=True) as watch:
                assert next(watch).value == b"first"
            # Without a quota, etcd reports the negative value instead of 0.
            assert client.status().dbSizeQuota == (2 << 30, 0, 2**63 - 1, 2 << 30)[column]
            client.call(m.AuthUserAddRequest(name="root", password="secret"))
            client.call(m.AuthRoleAddRequest(name="root"))
            client.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
            client.call(m.AuthEnableRequest())
        with blocking.connect(member.url, credentials=("root", "secret")) as client:
            assert client.get("k", revision=2).kvs[0].value == b"first"
        member.process.stop().succeed()
    assert not re.search('"level":"error"|slow request', member.process.stderr), str(member.process)
