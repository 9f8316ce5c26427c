"""`backup restore-prefix` changes only what its plan showed."""

import signal
from io import BytesIO
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio
from click.testing import CliRunner
from trio.testing import MockClock

from tests.harness.calls import wait_for
from tests.harness.servers import lone_member, running
from tests.manual.page import Page
from tests.tools.standby.rig import Pair, machine_of
from trioetcd.cli.backup.commands import backup
from trioetcd.client import blocking, put_op
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.keys.from_backup import KeyState, SavedKeys, make_plan
from trioetcd.tools.keys.rules import WRITES, Rules


async def carry_out(client, plan) -> dict[bytes, bool]:
    """Return whether each key was written."""
    await plan.carry_out(client, report := Mock())
    return {line.key: call.args[0] in WRITES for call in report.note.call_args_list for line in call.args[1]}


async def restore_prefix(pair: Pair, saved: SavedKeys, *, overwrites: bool) -> dict[bytes, KeyState]:
    shown: dict[bytes, KeyState] = {}
    plan = await make_plan(
        pair.source_client,
        saved,
        overwrites=overwrites,
        show=lambda a, b: shown.update({b: a}),
    )
    assert all((await carry_out(pair.source_client, plan)).values())
    return shown


async def contents(pair: Pair) -> dict[bytes, tuple[bytes, int]]:
    return {one.key: (one.value, one.lease) async for one in pair.source_client.scan("", prefix=True)}


@pytest.mark.parametrize("overwrites", [False, True])
async def test_missing_keys_are_created_changed_ones_are_overwritten_on_request_and_none_is_deleted(
    autojump_clock: MockClock, pair: Pair, overwrites: bool
) -> None:
    client = pair.source_client
    ended, live = (await client.lease_grant(100)).ID, (await client.lease_grant(200)).ID
    for key, lease in {
        "p": 0,
        "p/changed": 0,
        "p/ended": ended,
        "p/live": live,
        "p/same": 0,
        "p/z": 0,
        "p0": 0,
    }.items():
        await client.put(key, "old", lease=lease)
    saved, expected = (
        SavedKeys(machine_of(pair.source), b"p/", BytesIO(), Rules(grants_ended=True)),
        await contents(pair),
    )
    await client.lease_revoke(ended)
    for key in ("p", "p/live", "p/z", "p0"):
        await client.delete(key)
    for key in ("p/added", "p/changed"):
        await client.put(key, "new")
    untouched = await client.get("p/same")
    assert await restore_prefix(pair, saved, overwrites=overwrites) == {
        **dict.fromkeys((b"p/ended", b"p/live", b"p/z"), KeyState.MISSING),
        b"p/added": KeyState.ADDED,
        b"p/changed": KeyState.DIFFERENT,
        b"p/same": KeyState.EQUAL,
    }
    del expected[b"p"], expected[b"p0"]
    expected |= {b"p/added": (b"new", 0), b"p/changed": (b"old" if overwrites else b"new", 0)}
    assert await contents(pair) == expected
    assert (await client.get("p/same")).kvs == untouched.kvs
    assert (await client.lease_time_to_live(ended)).grantedTTL == 100


async def test_a_key_whose_lease_is_missing_is_restored_without_one(autojump_clock: MockClock, pair: Pair) -> None:
    """etcd keeps a key whose lease record was lost, so its snapshots can contain one."""
    client = pair.source_client
    leases = machine_of(pair.standby).leases  # which has none
    await client.put("p/orphan", "v", lease=(await client.lease_grant(100)).ID)
    saved = SavedKeys(
        Mock(store=machine_of(pair.source).store, leases=leases), b"p/", BytesIO(), Rules(grants_ended=True)
    )
    await client.delete("p/orphan")
    await restore_prefix(pair, saved, overwrites=False)
    assert (await contents(pair))[b"p/orphan"] == (b"v", 0)


async def test_a_key_that_is_written_after_the_plan_is_skipped(autojump_clock: MockClock, pair: Pair) -> None:
    client = pair.source_client
    for key in "abc":
        await client.put(f"p/{key}", "old")
    saved = SavedKeys(machine_of(pair.source), b"p/", BytesIO(), Rules(grants_ended=True))
    await client.delete("p/", prefix=True)
    await client.put("p/b", "changed")
    plan = await make_plan(client, saved, overwrites=True, show=lambda *_: None)
    for key in "ab":
        await client.put(f"p/{key}", "newest")
    reports = await carry_out(client, plan)
    assert reports == {b"p/a": False, b"p/b": False, b"p/c": True}
    assert [one.value for one in (await client.get("p/", prefix=True)).kvs] == [b"newest", b"newest", b"old"]


@pytest.mark.parametrize("prefix", [b"", b"\xff"])
async def test_many_and_large_keys_fit_into_the_limits_of_a_transaction(
    autojump_clock: MockClock, pair: Pair, prefix: bytes
) -> None:
    client = pair.source_client
    for start in range(3):
        await client.txn(success=[put_op(b"\xff%d/%d" % (start, number), "v") for number in range(100)])
        await client.put(b"\xff\xff%d" % start, bytes(900_000))
    saved, expected = (
        SavedKeys(machine_of(pair.source), prefix, BytesIO(), Rules(grants_ended=True)),
        await contents(pair),
    )
    await client.delete(prefix, prefix=True)
    await restore_prefix(pair, saved, overwrites=False)
    assert await contents(pair) == expected


@pytest.mark.process
def test_the_command_writes_to_etcd_only_with_consent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    member, page = lone_member("etcd", tmp_path / "source"), Page("BACKUP.md", tmp_path)

    def run(*words: str, code: int | None = 0) -> str:
        arguments = [words[0], str(tmp_path / "backups"), *words[1:]]
        result = CliRunner().invoke(backup, arguments, env={"ETCDCTL_ENDPOINTS": member.client_url})
        assert code in (None, result.exit_code), result.output
        return result.output

    with running(member), blocking.connect([member.client_url]) as client:
        client.txn(success=[put_op("p/\x1b[2J", "old"), put_op("p/changed", "old")])
        try:
            page.talk(f"trioetcd backup run backups --endpoints {member.client_url}")
            wait_for(lambda: "revisions 2" in run("list", code=None) or None, "the backup", seconds_max=100, every=0.3)
        finally:
            page.stop_all()
        client.delete("p/", prefix=True)
        revision = client.put("p/changed", "new").header.revision
        assert run("restore-prefix", "p/", "--dry-run").splitlines()[1:] == [
            r"create     p/\x1b[2J",
            "keep       p/changed",
            "1 key to create; 1 key changed since, and kept without --overwrite.",
        ]
        assert "nothing was written, because standard input is not a terminal: add --yes" in run(
            "restore-prefix", "p/", code=1
        )
        assert "has no keys under that prefix" in run("restore-prefix", "q/", "--yes", code=1)
        assert "does not contain" in run("restore-prefix", "p/", "--yes", "--revision=9", code=1)
        with monkeypatch.context() as patch:
            patch.setattr("trioetcd.cli.backup.prefix._show", Mock(side_effect=BrokenPipeError))
            assert "standard output was closed" in run("restore-prefix", "p/", "--yes", code=1)
            patch.setattr("tempfile.tempdir", str(tmp_path))
            patch.setattr("trioetcd.cli.backup.prefix.SavedKeys", lambda *_: signal.raise_signal(signal.SIGTERM))
            run("restore-prefix", "p/", "--yes", code=143)
            assert [*tmp_path.glob("trioetcd-restore-*")] == []
        assert client.get("p/").header.revision == revision
        assert "Wrote 2 keys." in run("restore-prefix", "p/", "--yes", "--overwrite")
        assert [one.value for one in client.get("p/", prefix=True).kvs] == [b"old", b"old"]
        assert run("restore-prefix", "p/").endswith("\n2 keys unchanged.\n")


@pytest.mark.parametrize("limit", [{"max_txn_ops": 1}, {"max_txn_ops": 16}, {"max_request_bytes": 2000}])
async def test_keys_are_restored_into_a_cluster_with_lower_limits(autojump_clock: MockClock, limit: dict) -> None:
    async with MemoryCluster(1, **limit) as cluster:
        client = cluster.client
        for number in range(40):
            await client.put(f"p/{number}", "v" * 100)
        saved = SavedKeys(machine_of(cluster), b"p/", BytesIO(), Rules(grants_ended=True))
        await client.delete("p/", prefix=True)
        plan = await make_plan(client, saved, overwrites=False, show=lambda *_: None)
        await client.put("p/7", "changed after the plan")
        written = await carry_out(client, plan)
        assert written == {b"p/%d" % number: number != 7 for number in range(40)}
        values = [one.value for one in (await client.get("p/", prefix=True)).kvs]
        assert sorted(values) == [b"changed after the plan", *[b"v" * 100] * 39]


@pytest.mark.parametrize("is_expiring", [False, True])
async def test_short_leases_outlast_their_batch_on_a_slow_link(
    autojump_clock: MockClock, pair: Pair, monkeypatch: pytest.MonkeyPatch, is_expiring: bool
) -> None:
    """With `is_expiring`, a lease still exists when it is granted, and ends before the write."""
    client = pair.source_client
    leases = [(await client.lease_grant(5)).ID for _ in range(100)]
    await client.txn(success=[put_op(f"p/{lease}", "v", lease=lease) for lease in leases])
    saved, expected = (
        SavedKeys(machine_of(pair.source), b"p/", BytesIO(), Rules(grants_ended=True)),
        await contents(pair),
    )
    await trio.sleep(10)
    expiring = leases[:1] if is_expiring else []

    async def grant(ttl: int, *, lease_id: int, original=client.lease_grant) -> None:
        await trio.sleep(0.08)
        await original(ttl, lease_id=lease_id)
        if lease_id in expiring:
            await client.lease_revoke(expiring.pop())

    monkeypatch.setattr(client, "lease_grant", grant)
    await restore_prefix(pair, saved, overwrites=False)
    assert await contents(pair) == expected
