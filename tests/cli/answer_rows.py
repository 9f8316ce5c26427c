"""A row for every command that makes requests. `answers` disturbs each request of a row in turn."""

import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple
from unittest.mock import patch

import trio

from tests.tools.standby.rig import machine_of, replicated_state, save_snapshot, start_standby
from trioetcd.api import messages as m
from trioetcd.cli.check import datascale, perf
from trioetcd.cli.ctl.member_metrics import Reading
from trioetcd.client import EtcdError
from trioetcd.client.blocks import background
from trioetcd.client.transport.failures import persist
from trioetcd.config import StartRefused, parse_url
from trioetcd.log import null_logger
from trioetcd.startup.join.member import Cluster, run_joining
from trioetcd.tools.backup.generation import Archive
from trioetcd.tools.backup.stores.directory import Directory
from trioetcd.tools.backup.verification import Verification
from trioetcd.tools.keys import turns
from trioetcd.util.error_groups import first_error

WITHOUT_REQUESTS = {
    *("version", "options", "completion", "config show", "recover", "restore", "snapshot status", "snapshot restore"),
    *("backup list", "backup log", "backup verify", "backup restore", "standby init"),
    *("serve", "cluster"),  # they run members, whose peer requests the simulator disturbs
    *("gateway start", "grpc-proxy start"),  # they pass on their clients' requests, and the answers to those
}
OFFLINE_GROUPS = ("cert ", "utl ")


class Row(NamedTuple):
    run: Callable
    size: int
    writes_once: bool
    """A failure can only leave fewer writes behind. That is not so for a command that removes a lease."""


ROWS: dict[str, Row] = {}


def row(name, *, size=1, writes_once=True):
    def add(run):
        ROWS[name] = Row(run, size, writes_once)

    return add


def simple(name, words, output, *, before=(), after=None, writes=False, stdin="", size=1):
    """A command that exits by itself. `after` is a command line and a pattern for its output, which show the effect."""

    async def run(cell):
        for line in before:
            await cell.world.succeed(line)
        await cell.finish(f"{name} {words}", output, writes=writes, stdin=stdin)
        if after is not None:
            assert re.search(after[1], shown := await cell.world.succeed(after[0])), shown

    row(name, size=size)(run)


write = partial(simple, writes=True)

# -- keys

_KEY = ["put k v"]
_LEASED = '{"lease": "1f", "ttl": 600}\n{"key": "k", "value": "v", "lease": "1f"}\n'
simple("get", "k", "^k\nv\n$", before=_KEY)
simple("ls", "", "k", before=_KEY)
simple("history", "k", "^2\tPUT\tk\tv\n3\tDELETE\tk\n$", before=[*_KEY, "del k", "put other v"])
_DELETED = ["put k v --ttl 600", "put l w", "del k --from-key", "put l later"]
simple("history --deletions", "k --prefix", "^4\t1 key\tk\n$", before=_DELETED)
simple("du", "", "1 +all", before=_KEY)
write("put", "k v", "OK", after=("get k", "k\nv"))
write("put --ttl", "600 k v", "OK", after=("export", '"ttl": 600}\n{"key": "k"'))
write("del", "k", "^1\n", before=_KEY, after=("get k", "^$"))
write("txn", "", "SUCCESS", stdin='version("k") = "0"\n\nput k v\n\n\n', after=("get k", "k\nv"))
write("compaction", "2", "compacted revision 2", before=_KEY)
write("import", "", "imported 1 key\n", stdin=_LEASED, after=("export", '"ttl": 600}\n{"key": "k"'))
write("import --format", "map", "imported 1 key\n1 key was", before=_KEY, stdin="k: v\nl: w", after=("get l", "w"))
write("lease grant", "600", "granted", after=("lease list", "found 1 leases"))


@row("undo")
async def undo(cell):
    for line in _DELETED:
        await cell.world.succeed(line)
    try:
        await cell.finish("undo 4", "put back 1 key\n1 key already", writes=True)
        assert await cell.world.succeed("get k m") == "k\nv\nl\nlater\n"
    finally:
        await trio.sleep(turns.TTL_SECONDS + 5)  # a turn that could not be released must expire


def with_lease(name, words, output, *, writes=False):
    @row(name, writes_once=not writes)
    async def run(cell):
        await cell.world.succeed("import", _LEASED)
        await cell.finish(f"{name} {words}", output, writes=writes)


with_lease("export", "", '"ttl": 600}\n{"key": "k"')
with_lease("lease list", "", "found 1 leases")
with_lease("lease timetolive", "1f --keys", r"TTL\(600s\).*\[k\]")
with_lease("lease keep-alive --once", "1f", r"TTL\(600\)")
with_lease("lease revoke", "1f", "revoked", writes=True)


@row("lease keep-alive")
async def keep_alive(cell):
    lease = (await cell.root.lease_grant(20)).ID
    async with cell.running(f"lease keep-alive {lease:x}", lambda job: job.stdout):
        await trio.sleep(8)
        await cell.settle(20)
        assert (await cell.root.lease_time_to_live(lease)).TTL > 0


@row("watch")
async def watch(cell):
    await cell.put("k", "1")
    async with cell.running("watch k --rev=2", lambda job: job.stdout) as job:
        await cell.put("k", "2")
        cell.world.relay.reset_connections()
        await cell.put("k", "3")
        await cell.until(lambda: "3" in job.stdout)
    assert job.stdout == "".join(f"PUT\nk\n{value}\n" for value in "123")


def holding(name, words, *, renewal_seconds):
    @row(name)
    async def run(cell):
        try:
            async with cell.running(f"{name} {words}", lambda job: job.stdout) as job:
                await trio.sleep(renewal_seconds + 1)
                await cell.settle(2 * renewal_seconds, disarms=False)
                assert [pair.key.decode() for pair in await cell.keys("l/")] == job.stdout.split()[:1]
        finally:
            await cell.settle(1)
            # An exiting process waits only briefly for a member that does not respond. The TTL then ends its lease.
            await trio.sleep(3 * renewal_seconds + 5 if cell.stalls else 0)
            assert await cell.keys("l/") == []


holding("lock", "l --ttl=21", renewal_seconds=7)
holding("lock --wait", "0 l --ttl=21", renewal_seconds=7)
holding("elect", "l value", renewal_seconds=20)


@row("lock --wait, held")
async def give_up(cell):
    async with cell.root.lock("l", ttl=600) as held:
        try:
            await cell.finish("lock l --wait=1s --ttl=21", "held by another client", code=75)
        finally:
            await trio.sleep(26 if cell.stalls else 0)  # as in `holding`
            assert [pair.key for pair in await cell.keys("l/")] == [held.key]
            await trio.sleep(26)  # a grant that arrives after its revocation leaves an empty lease until its TTL ends


@row("locks")
async def list_locks(cell):
    async with cell.root.lock("l", ttl=600, owner="me"):
        await cell.finish("locks", r"\nl +holds +\w+ +\d+s +me\n$")


_ITEMS = ["queue put q a", "queue put q b"]
simple("queue list", "", r"\nq +2 +0 +0 +-\n$", before=_ITEMS)
simple("queue show", "q", r"(?s)^Waiting: 2\n.* a\n.* b\n$", before=_ITEMS)
write("queue put", "q a", "^OK\n$", after=("queue list", r"\nq +1 "))
write("queue move", "q r", "^Moved 2 items", before=_ITEMS, after=("queue list", r"DUE\nr +2 [^\n]*\n$"))
write("queue clear", "q --yes", "Deleted 2 items", before=_ITEMS, after=("queue list", "^$"))


@row("elect --listen")
async def observe(cell):
    async with (
        cell.root.election("l").campaign("first", ttl=600) as leadership,
        cell.running("elect l --listen", lambda job: job.stdout) as job,
    ):
        cell.world.relay.reset_connections()
        await persist(partial(leadership.proclaim, "second"), Random(0), repeatable=True)
        await cell.until(lambda: "second" in job.stdout)
    assert job.stdout.split()[1::2] == ["first", "second"]


@row("make-mirror")
async def mirror(cell):
    other = await cell.world.connect(await cell.world.add_cluster())

    async def has(value):
        with suppress(EtcdError):  # during an election
            return await other.get_value("k") == value

    await cell.put("k", "1")
    async with cell.running("make-mirror x:2379 --dest-user=root:unused", lambda _: has(b"1")):
        for value in (b"2", b"3"):
            await cell.put("k", value.decode())
            await cell.until(partial(has, value))
        await cell.settle(1)
        assert await has(b"3")


# -- the cluster

_ONE = "--endpoints=a:2379"
simple("member list", "", "started, m0")
simple("endpoint health", _ONE, "is healthy")
simple("endpoint status", _ONE, "a:2379, ")
simple("endpoint status --cluster", "", "10.0.0.1:2379, ")
simple("endpoint hashkv", _ONE, r"a:2379, \d+")
simple("alarm list", "", "^$")
simple("downgrade validate", "3.6", "validate success", writes=True)
write("defrag", _ONE, "Finished defragmenting")
write("downgrade enable", "3.6", "enable success")
write("downgrade cancel", "", "cancel success", before=["downgrade enable 3.6"])


@row("member add")
async def add_member(cell):
    await trio.sleep(6)  # until a cluster of three accepts changes
    await cell.finish("member add new --learner --peer-urls=http://10.0.0.9:2380", "added", writes=True)
    assert "unstarted" in await cell.world.succeed("member list")


@row("top")
async def top(cell):
    """It shows a member's failure in that member's line."""
    await cell.finish("top --interval=10ms -w json", '"name": "m0"')


@row("top --clients")
async def top_clients(cell):
    await cell.finish("top --clients -w json", '"client": ')


@row("alarm disarm")
async def disarm(cell):
    await cell.root.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, 7, m.AlarmType.NOSPACE))
    await cell.finish("alarm disarm", "NOSPACE", writes=True)
    assert (await cell.root.call(m.AlarmRequest())).alarms == []


def with_learner(name, words, output, effect):
    @row(name)
    async def run(cell):
        learner = await cell.world.etcd.cluster.add_member(is_learner=True, through=cell.root)
        learner.may_fail = True
        await trio.sleep(1)
        await cell.finish(f"{name} {learner.id:x} {words} --endpoints=a:2379", output, writes=True)
        assert effect({one.ID: one for one in (await cell.root.member_list()).members}.get(learner.id))


with_learner("member remove", "", "removed", lambda member: member is None)
with_learner("member promote", "", "promoted", lambda member: not member.isLearner)
with_learner("member update", "--peer-urls=http://10.0.0.9:2380", "updated", lambda one: "9" in one.peerURLs[0])


@row("move-leader", size=3)
async def move_leader(cell):
    cluster = cell.world.etcd.cluster
    target = cluster.others(await cluster.wait_leader())[0]
    await cell.finish(f"move-leader {target.id:x}", "Leadership transferred", writes=True)
    assert cell.stalls or target.is_leader


_NEW_URL = "http://10.0.0.4:2380"


async def _start_when_added(cell):
    cluster = cell.world.etcd.cluster
    while True:
        with suppress(EtcdError):  # during an election
            members = (await cell.root.member_list()).members
            if new := next((one for one in members if one.peerURLs == [_NEW_URL]), None):
                await cluster.new_member(m.MemberAddResponse(member=new, members=members)).start()
                return
        await trio.sleep(1)


async def _voters(cell):
    return sorted(one.name for one in (await cell.root.member_list()).members if not one.isLearner)


@row("member replace", size=3)
async def replace_member(cell):
    cell.world.etcd.member(2).may_fail = True
    async with background() as nursery:
        nursery.start_soon(_start_when_added, cell)
        await trio.sleep(6)  # until the cluster accepts changes
        await cell.finish(f"member replace m2 {_NEW_URL}", "is a voter", persists=True)
    assert await _voters(cell) == ["m0", "m1", "m3"]


@row("join", size=3)
async def join(cell):
    """The command itself starts a member on the real disk and network, so this calls the function below it."""

    async def run_member(_config, *, stop, task_status):
        await _start_when_added(cell)
        task_status.started()
        await stop.wait()

    async def is_voter():
        with suppress(EtcdError):  # during an election
            return await _voters(cell) == ["m0", "m1", "m2", "m3"]

    world = cell.world
    cluster = Cluster(
        endpoints=world.endpoints(0).split(","), credentials=world.etcd.credentials, tls=None, login_hint=""
    )
    config = replace(world.etcd.member(0).config, name="m3", initial_advertise_peer_urls=(parse_url(_NEW_URL),))
    await trio.sleep(6)
    cell.arm()
    try:
        async with background() as nursery:
            options = {"is_new": True, "run": run_member, "log": null_logger(), "stop": trio.Event()}
            await nursery.start(partial(run_joining, cluster, config, **options))
            await cell.until(is_voter)
    except* StartRefused as refusals:
        cell.expect_cause(str(first_error(refusals)))
        if cell.is_under_way:
            raise


def load_test(name, output):
    @row(name)
    async def run(cell):
        async def read_metrics(*_):  # a simulated member has no process
            return Reading(0, {"process_resident_memory_bytes": 1}, {}, 0, None)

        with (
            patch.multiple(perf, _SECONDS=1, _LOADS={"s": perf._Load(2, 1)}),
            patch.multiple(datascale, _SCALES={"s": datascale._Scale(2, 1)}, read_metrics=read_metrics),
        ):
            try:
                await cell.finish(f"{name} --prefix=load/", output, writes=True, verdict="too long|too low")
            finally:
                assert await cell.keys("load/") == [] or cell.is_late_write


load_test("check perf", "PASS\n")
load_test("check datascale", "PASS: ")

# -- users

_USER, _ROLE = "user add u:p", "role add r"
_GRANTED, _PERMITTED = [_USER, _ROLE, "user grant-role u r"], [_ROLE, "role grant-permission r read k"]
simple("auth status", "", "Status: true")
simple("user get", "root", "Roles: root")
simple("user list", "", "^root\n$")
simple("role get", "r", "KV Read:\n\tk\n", before=_PERMITTED)
simple("role list", "", "^root\n$")
write("auth disable", "", "Disabled", after=("auth status", "false"))
write("auth enable", "", "Enabled", before=["auth disable", "role delete root"], after=("auth status", "true"))
simple("auth export", "", "key: k, access: read", before=_PERMITTED)
write(
    "auth apply",
    "- --prune",
    "made 4 changes",
    before=_PERMITTED,
    stdin="{roles: {r: [{key: l, access: write}]}, users: {u: {roles: [r], no-password: true}}}",
    after=("auth export", r"r:\s+- {key: l, access: write}\nusers:(?s:.*)u: {roles: \[r\]}"),
)
write("user add", "u:p", "created", after=("user list", "u\n"))
write("user delete", "u", "deleted", before=[_USER], after=("user list", "^root\n$"))
write(
    "user passwd", "u --interactive=false", "updated", before=[_USER], stdin="q\n", after=("user get u --user=u:q", "u")
)
write("user grant-role", "u r", "granted", before=[_USER, _ROLE], after=("user get u", "Roles: r"))
write("user revoke-role", "u r", "revoked", before=_GRANTED, after=("user get u", "Roles:\n"))
write("role add", "r", "created", after=("role list", "^r\n"))
write("role delete", "r", "deleted", before=[_ROLE], after=("role list", "^root\n$"))
write("role grant-permission", "r read k", "updated", before=[_ROLE], after=("role get r", "\tk\n"))
write("role revoke-permission", "r k", "revoked", before=_PERMITTED, after=("role get r", "Read:\nKV"))

# -- backups


@row("snapshot save")
async def snapshot(cell):
    try:
        await cell.finish("snapshot save s", "Snapshot saved")
    finally:
        assert _files() == (["s"] if cell.error is None else [])


def _files():
    return sorted(path.name for path in Path().iterdir())


@row("snapshot save --every")
async def scheduled_snapshots(cell):
    async with cell.running("snapshot save s --every=10s", lambda _: True) as job:
        await cell.until(lambda: "Snapshot saved" in job.stdout)
    for line in job.result.stderr.splitlines():
        cell.expect_cause(line)


def _backed_up():
    found = Verification(Archive(Directory(Path("b"))), lambda _: None).run().intact.values()
    return max((one.last.revision for one in found), default=0)


@row("backup run")
async def back_up(cell):
    await cell.put("k", "1")
    async with cell.running("backup run b", lambda _: True):
        await cell.until(lambda: Path("b").exists() and _backed_up() == 2)
        await cell.put("k", "2")
        await cell.until(lambda: _backed_up() == 3)


@row("backup restore-prefix")
async def restore_prefix(cell):
    await cell.world.succeed("import", _LEASED)
    async with cell.world.running("backup run b"):
        await cell.until(lambda: Path("b").exists() and _backed_up() == 2)
    await cell.root.lease_revoke(0x1F)
    await cell.finish("backup restore-prefix b k --keep-ended-leases --yes", "Wrote 1 key", writes=True)
    assert [(pair.value, pair.lease) for pair in await cell.keys("k")] == [(b"v", 0x1F)]


# -- standbys

_AT_STANDBY = "--endpoints=x:2379,y:2379,z:2379"
_BOTH = f"{_AT_STANDBY} --source-endpoints=a:2379,b:2379,c:2379"


async def _add_standby(cell):
    """The standby lacks the last write."""
    standby = await cell.world.add_cluster(start=False)
    await start_standby(standby.cluster, await save_snapshot(cell.root, Path("source.snap")), 50_000)
    await cell.put("k", "v")
    await trio.sleep(2)  # it draws its origin
    return standby


def _is_copied(cell):
    source, standby = (replicated_state(machine_of(one.cluster)) for one in cell.world.clusters)
    return source == standby


def _is_writable(etcd):
    machine = machine_of(etcd.cluster)
    return not (machine.standby.status.active or machine.alarms.get())


@row("standby status")
async def standby_status(cell):
    await _add_standby(cell)
    await cell.finish(f"standby status {_AT_STANDBY}", "state: standby")


@row("standby follow")
async def follow(cell):
    await _add_standby(cell)
    async with cell.running(f"standby follow {_BOTH}", lambda _: True):
        await cell.until(lambda: _is_copied(cell))
        await cell.put("k", "later")
        await cell.until(lambda: _is_copied(cell))


@row("standby promote")
async def promote(cell):
    """A failed attempt leaves the source writable, unless its message says otherwise."""
    standby = await _add_standby(cell)
    try:
        await cell.finish(f"standby promote --fence-source {_BOTH}", "Promoted at revision 2", writes=True)
    finally:
        writable = [_is_writable(cell.world.etcd), _is_writable(standby)]
        if cell.error is None or "promoted nevertheless" in cell.error:
            assert (writable, _is_copied(cell)) == ([False, True], True)
        else:
            assert writable == [True, False] or ("unfence" in cell.error and not all(writable)), cell.error


@row("standby promote --force")
async def force(cell):
    """No answer may make a running source look lost."""
    standby = await _add_standby(cell)
    await cell.finish(f"standby promote --force {_BOTH}", "running and not fenced", writes=True, code=1)
    assert not _is_writable(standby)


@row("standby unfence")
async def unfence(cell):
    origin = machine_of((await _add_standby(cell)).cluster).read_history().origin
    await cell.root.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, origin >> 32 << 32, m.AlarmType.CORRUPT))
    await cell.finish(f"standby unfence {_BOTH}", "The fence was lifted")
    assert _is_writable(cell.world.etcd)


@row("standby rejoin")
async def rejoin(cell):
    standby = await _add_standby(cell)
    await cell.world.succeed(f"standby promote --fence-source {_BOTH}")
    try:
        line = "standby rejoin --source-endpoints=x:2379,y:2379,z:2379"
        await cell.finish(line, "is a standby at revision 2", writes=True)
    finally:
        assert [_is_writable(cell.world.etcd), _is_writable(standby), _is_copied(cell)] == [False, True, True]
