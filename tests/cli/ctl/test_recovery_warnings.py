"""`import` and `backup restore-prefix` break no lock when they undo a deletion, and name the keys that they skip."""

from functools import partial
from io import BytesIO
from random import Random
from types import SimpleNamespace

import pytest
import trio

from tests.cli.ctl.key_writing import import_lines
from tests.tools.standby.rig import machine_of
from trioetcd.api import messages as m
from trioetcd.cli.backup import prefix
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.key_reports import Tally
from trioetcd.client import PermissionDenied, put_op
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client
from trioetcd.tools.keys.export import export_keys
from trioetcd.tools.keys.from_backup import SavedKeys, make_plan
from trioetcd.tools.keys.lines import KeyLine, read_line
from trioetcd.tools.keys.rules import Rules

COMMANDS = pytest.mark.parametrize("command", ["import", "import --only-missing", "restore-prefix"])


async def save(cluster, command):
    """Return a function that writes the current keys back."""
    client, lines = cluster.client, []
    await export_keys(client, b"", lines.append, Tally("exported"))
    saved = SavedKeys(machine_of(cluster), b"", BytesIO(), Rules())

    async def restore():
        if command == "restore-prefix":
            show = partial(prefix._show, overwrites=True)
            plan = await make_plan(client, saved, overwrites=True, show=show)
            await prefix._write(SimpleNamespace(client=client), plan)
        else:
            parsed = [read_line(line.decode()) for line in lines]
            await import_lines(client, parsed, only_missing=command != "import")

    return restore


def listed(text):
    return [line.strip(" '") for line in text.splitlines() if line.startswith("  ")]


@COMMANDS
async def test_places_are_recognized_by_their_names_and_skipped(autojump_clock, capsys, command):
    live, negative = 0xABC, -0x123
    places = {"lock/-123": negative, "lock/abc": live, "padded/0000000000000abc": live}
    others = {"abc": live, "node-abc": live, "other/def": live, "plain/0": 0}
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        for lease in (live, negative):
            await client.lease_grant(60, lease_id=lease)
        await client.txn(success=[put_op(key, "host pid 1", lease=lease) for key, lease in (places | others).items()])
        restore = await save(cluster, command)
        await client.delete("", prefix=True)
        await restore()
        assert [pair.key.decode() for pair in (await client.get("", prefix=True)).kvs] == [*others]
    output = capsys.readouterr()
    omitted = [line.removeprefix("omit lock  ") for line in output.out.splitlines() if line.startswith("omit lock")]
    assert listed(output.err) + omitted == [*places]


@COMMANDS
async def test_the_places_of_a_read_write_lock_of_etcds_go_client_are_skipped(autojump_clock, capsys, command):
    """Its session outlives the lock, so a recreated key would hold the lock until that program exits."""
    now = 1_800_000_000_000_000_000
    places = [f"lock/read/{now}", f"lock/write/{now}"]
    others = {f"a/read/{now}": ("", 0), f"b/read/{now}": ("data", 7), f"c/unread/{now}": ("", 7), "d/read/1": ("", 7)}
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        await client.lease_grant(60, lease_id=7)
        for key, (value, lease) in (dict.fromkeys(places, ("", 7)) | others).items():
            await client.put(key, value, lease=lease)
        restore = await save(cluster, command)
        await client.delete("", prefix=True)
        await restore()
        assert [pair.key.decode() for pair in (await client.get("", prefix=True)).kvs] == [*others]
    output = capsys.readouterr()
    omitted = [line.removeprefix("omit lock  ") for line in output.out.splitlines() if line.startswith("omit lock")]
    assert listed(output.err) + omitted == places


@COMMANDS
@pytest.mark.parametrize("has_ended", [False, True])
async def test_a_former_holder_gets_neither_its_lock_nor_its_lease_back(autojump_clock, command, has_ended):
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        for lease in (1, 2):  # a holder and a waiter
            await client.put(f"lock/{lease}", "", lease=await client.lease_grant(3600, lease_id=lease))
        restore = await save(cluster, command)
        await client.delete("", prefix=True)
        if has_ended:
            await client.lease_revoke(1)
        await restore()
        async with client.lock("lock", timeout=10):
            assert (await client.get("lock/", prefix=True)).count == 1
        assert ((await client.lease_time_to_live(1)).TTL < 0) == has_ended


async def test_restoring_a_prefix_omits_and_names_the_keys_of_ended_leases(autojump_clock, capsys):
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        await client.put("kept", "", ttl=3600)
        await client.put("token", "", ttl=5)
        restore = await save(cluster, "restore-prefix")
        await client.delete("kept")
        await trio.sleep(10)
        await restore()
        assert [pair.key for pair in (await client.get("", prefix=True)).kvs] == [b"kept"]
    assert capsys.readouterr().out == "create     kept\nomit       token\nWrote 1 key.\n"


async def test_an_import_that_fails_later_still_names_the_first_locks(autojump_clock, capsys):
    lines = [*(KeyLine(b"\x1b%02d/7" % one, b"", 7) for one in range(12)), KeyLine(b"large", bytes(1_600_000), 0)]
    async with MemoryCluster(1) as cluster:
        await cluster.client.lease_grant(60, lease_id=7)
        with pytest.raises(Refusal, match="too large"):
            await import_lines(cluster.client, lines, only_missing=False)
    assert listed(capsys.readouterr().err) == ["large", *(f"\\x1b{one:02}/7" for one in range(10)), "and 2 more"]


async def test_a_user_who_cannot_read_can_still_import(autojump_clock, capsys):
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
            await import_lines(client, [KeyLine(b"lock/7", b"", 7), KeyLine(b"k", b"", 7)])
    assert listed(text := capsys.readouterr().err) == ["lock/7"]
    assert text.startswith("imported 1 key\n")


@pytest.mark.parametrize("max_txn_ops", [1, 128])
async def test_only_missing_names_the_kept_keys_whose_values_differ(autojump_clock, capsys, max_txn_ops):
    values = {"emptied": ("old", ""), "empty": ("", ""), "filled": ("", "new"), "same": ("v" * 1_400_000,) * 2}
    lines = [KeyLine(b"missing", b"v", 0), *(KeyLine(k.encode(), old.encode(), 0) for k, (old, _) in values.items())]
    async with MemoryCluster(1, max_txn_ops=max_txn_ops) as cluster:
        for key, (_, current) in values.items():
            await cluster.client.put(key, current)
        await import_lines(cluster.client, lines, only_missing=True)
    assert listed(capsys.readouterr().err) == ["emptied", "filled"]
