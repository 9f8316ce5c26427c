"""`import` and `backup restore-prefix` name the keys that need attention after a deletion is undone."""

from __future__ import annotations

from io import BytesIO
from random import Random
from types import SimpleNamespace

import pytest
import trio

from tests.standby.rig import machine_of
from trioetcd.api import messages as m
from trioetcd.cli.backup import prefix
from trioetcd.cli.ctl import export_import
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.json_lines import KeyLine, read_line
from trioetcd.client import PermissionDenied, put_op
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client
from trioetcd.tools.backup.prefix import SavedKeys, make_plan

LOCKS = "may be locks"
COMMANDS = pytest.mark.parametrize("command", ["import", "import --only-missing", "restore-prefix"])


async def save(cluster, command):
    """Return a function that writes the current keys back."""
    client, lines = cluster.client, []
    await export_import._export(client, b"", lines.append, export_import._Count("exported"))
    saved = SavedKeys(machine_of(cluster), b"", BytesIO())

    async def restore():
        if command == "restore-prefix":
            plan = await make_plan(client, saved, overwrites=True, show=lambda *_: None)
            await prefix._write(SimpleNamespace(client=client), saved, plan)
        else:
            parsed = (read_line(line.decode()) for line in lines)
            await export_import._import_counted(client, parsed, only_missing=command != "import")

    return restore


def listed(text):
    return [line.strip(" '") for line in text.splitlines() if line.startswith("  ")]


@COMMANDS
async def test_only_recreated_keys_that_end_in_their_live_lease_are_named(autojump_clock, capsys, command):
    live, ended, negative = 0xABC, 0xDEF, -0x123
    named = {"lock/-123": negative, "lock/abc": live, "padded/0000000000000abc": live}
    others = {"a/def": ended, "z/def": ended, "other/def": live, "plain/0": 0, "changed/abc": live}
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        for lease in (live, ended, negative):
            await client.lease_grant(60, lease_id=lease)
        await client.txn(success=[put_op(key, "", lease=lease) for key, lease in (named | others).items()])
        await client.txn(success=[put_op(f"m/{one}", "") for one in range(100)])  # `ended` is in two batches
        restore = await save(cluster, command)
        await client.delete("", prefix=True)
        await client.lease_revoke(ended)
        before = (await client.put("changed/abc", "")).header.revision
        await restore()
        after = await client.get("", prefix=True, count_only=True)
        assert (after.count, after.header.revision) == (108, before + 2)
        text = capsys.readouterr().err
        assert (text.count(LOCKS), listed(text)) == (1, [*named])
        await restore()
        assert LOCKS not in capsys.readouterr().err


@COMMANDS
async def test_restarting_the_owners_frees_a_lock_and_keeps_a_service_registered(autojump_clock, capsys, command):
    """Like a Go program with one session, each owner keeps its lease although its keys were deleted."""

    async def program(task_status):
        with trio.CancelScope() as running:
            async with client.lease(5) as lease:
                await client.put(f"service/{lease.id:x}", "", lease=lease.id)
                task_status.started((running, lease.id))
                await trio.sleep_forever()

    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        client = cluster.client
        owners = [await nursery.start(program) for _ in range(2)]
        for _, lease in owners:
            await client.put(f"lock/{lease:x}", "", lease=lease)
        restore = await save(cluster, command)
        await client.delete("", prefix=True)
        await restore()
        assert len({pair.create_revision for pair in (await client.get("lock/", prefix=True)).kvs}) == 1
        assert "restart the programs" in capsys.readouterr().err
        for running, _ in owners:
            running.cancel()
            await nursery.start(program)
        async with client.lock("lock", timeout=10):
            assert (await client.get("lock/", prefix=True)).count == 1
        assert (await client.get("service/", prefix=True)).count == 2
        nursery.cancel_scope.cancel()


async def test_an_import_that_fails_later_still_names_the_first_locks(autojump_clock, capsys):
    lines = [*(KeyLine(b"\x1b%02d/7" % one, b"", 7) for one in range(12)), KeyLine(b"large", bytes(1_600_000), 0)]
    async with MemoryCluster(1) as cluster:
        await cluster.client.lease_grant(60, lease_id=7)
        with pytest.raises(Refusal, match="too large"):
            await export_import._import_counted(cluster.client, lines, only_missing=False)
    assert listed(capsys.readouterr().err) == [*(f"\\x1b{one:02}/7" for one in range(10)), "and 2 more"]


async def test_a_user_who_cannot_read_can_still_import_and_is_warned(autojump_clock, capsys):
    async with MemoryCluster(1, bcrypt_cost=4) as cluster:
        await cluster.client.lease_grant(60, lease_id=7)
        for request in (
            m.AuthUserAddRequest(name="root", password="r"),
            m.AuthUserGrantRoleRequest(user="root", role="root"),
            m.AuthUserAddRequest(name="writer", password="w"),
            m.AuthRoleAddRequest(name="w"),
            m.AuthRoleGrantPermissionRequest(name="w", perm=m.Permission(m.PermissionType.WRITE, b"a", b"z")),
            m.AuthUserGrantRoleRequest(user="writer", role="w"),
            m.AuthEnableRequest(),
        ):
            await cluster.client.call(request)
        endpoints = [cluster.members[0].client_url]
        async with open_client(cluster.network, endpoints, Random(0), credentials=("writer", "w")) as client:
            with pytest.raises(PermissionDenied):
                await client.get("lock/7")
            await export_import._import_counted(client, [KeyLine(b"lock/7", b"", 7)], only_missing=False)
    assert listed(capsys.readouterr().err) == ["lock/7"]


@pytest.mark.parametrize("max_txn_ops", [1, 128])
async def test_only_missing_names_the_kept_keys_whose_values_differ(autojump_clock, capsys, max_txn_ops):
    values = {"emptied": ("old", ""), "empty": ("", ""), "filled": ("", "new"), "same": ("v" * 1_400_000,) * 2}
    lines = [KeyLine(b"missing", b"v", 0), *(KeyLine(k.encode(), old.encode(), 0) for k, (old, _) in values.items())]
    async with MemoryCluster(1, max_txn_ops=max_txn_ops) as cluster:
        for key, (_, current) in values.items():
            await cluster.client.put(key, current)
        await export_import._import_counted(cluster.client, lines, only_missing=True)
    assert listed(capsys.readouterr().err) == ["emptied", "filled"]
