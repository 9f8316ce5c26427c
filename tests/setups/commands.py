"""A row for every command. A row runs a few related commands in one setup, and checks their results.

If a setup refuses a command, `Cell` checks the message, and root repeats the command at the leader. The rest of the row
therefore still runs.
"""

import json
import re
import shlex
import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

import click

from tests.setups.clusters import OLD_KEY, PROXY_READY, Cluster, Member, Setup
from tests.setups.launcher import PATIENCE_SECONDS, Process
from tests.setups.ports import new_port
from trioetcd.api import messages as m
from trioetcd.cli.main import main
from trioetcd.client import blocking
from trioetcd.tools.backup.generation import Archive
from trioetcd.tools.backup.stores.directory import Directory
from trioetcd.tools.backup.verification import Verification

_TIMEOUT = "no response|timed out|deadline"
_KEEP_TRYING = ("backup run", "standby follow", "snapshot save --every", "grpc-proxy start")


class ForRootToo(str):
    """The pattern of a refusal that root cannot avoid either. It ends the row."""

    __slots__ = ()


class RowEnded(Exception):
    pass


@cache
def all_commands() -> dict[str, click.Command]:
    """Return the commands by their full names, such as `lease grant`."""

    def walk(command: click.Command, *path: str) -> Iterator[tuple[str, click.Command]]:
        if not isinstance(command, click.Group):
            yield " ".join(path), command
            return
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from walk(command.get_command(context, name), *path, name)

    return dict(walk(main))


class Cell:
    """Runs command lines. `refusals` has a pattern for each command that must be refused."""

    def __init__(self, cluster: Cluster, commands: tuple[str, ...], refusals: Mapping[str, str]) -> None:
        self.cluster = cluster
        self.admin = cluster.admin
        self.not_run = set(commands)
        self._commands = commands
        self.refusals = refusals

    def start(self, line: str, *words: object, on: Cluster | None = None, **options: Any) -> Process:
        command = max((one for one in self._commands if f"{line} ".startswith(f"{one} ")), key=len)
        cluster, words = on or self.cluster, (*shlex.split(line), *words)
        self.not_run.discard(command)
        if pattern := self.refusals.get(command):
            _check_refused(partial(cluster.start, *words, **options), pattern)
        if isinstance(pattern, ForRootToo):
            raise RowEnded
        return cluster.start(*words, as_admin=bool(pattern), **options)

    def run(self, line: str, *words: object, **options: Any) -> str:
        return self.start(line, *words, **options).succeed()

    def json(self, line: str, *words: object, **options: Any) -> Any:
        return json.loads(self.run(line, *words, "--write-out=json", **options))

    def as_root(self, *words: object) -> str:
        """Run a command that only prepares for the row's own."""
        return self.cluster.start(*words, as_admin=True).succeed()

    def settled(self) -> blocking.Client:
        """Return root's client once the leader has applied every write, for a request that is not linearizable."""
        self.admin.get("any")
        return self.admin

    def put(self, key: str, value: str = "v") -> int:
        return self.admin.put(key, value).header.revision

    def value_in(self, snapshot: str | Path, key: str) -> bytes | None:
        """Start a member from a snapshot, and read a key."""
        create = ["snapshot", "restore", self.cluster.folder / snapshot]
        with self.other_cluster(self.cluster.setup.alone(), create=create) as restored:
            return restored.admin.get_value(key)

    def other_cluster(self, setup: Setup | None = None, **options: Any) -> AbstractContextManager[Cluster]:
        return self.cluster.workshop.cluster(setup or self.cluster.setup, **options)


def _check_refused(start: Callable[..., Process], pattern: str) -> None:
    """Some refusals are retried until the timeout. It starts short, and grows if the machine is too slow for it."""
    for seconds in (0.1, 1, 10, PATIENCE_SECONDS):
        refused = start(ETCDCTL_COMMAND_TIMEOUT=f"{seconds}s")
        # A command that runs until it is stopped reports the cause and keeps trying.
        refused.until(lambda: refused.has_exited() or re.search(f"{pattern}|{_TIMEOUT}", refused.output))  # noqa: B023
        if not " ".join(refused.words).startswith(_KEEP_TRYING):
            assert refused.wait().code, str(refused)
        assert "Traceback" not in refused.stop(signal.SIGKILL).output, str(refused)
        if re.search(pattern, refused.output):
            return
        assert re.search(_TIMEOUT, refused.output), str(refused)
    raise AssertionError(str(refused))


class Row(NamedTuple):
    commands: tuple[str, ...]
    run: Callable[[Cell], None]
    has_own_cluster: bool
    """The row stops the cluster or changes it for good, so it cannot share one."""
    needs_no_cluster: bool
    """No setup can affect the commands, so the row runs only once."""


ROWS: dict[str, Row] = {}


def row(commands: str, *, has_own_cluster: bool = False, needs_no_cluster: bool = False) -> Callable[[Any], None]:
    def add(run: Callable[[Cell], None]) -> None:
        ROWS[run.__name__] = Row(tuple(commands.split(", ")), run, has_own_cluster, needs_no_cluster)

    return add


# -- keys


@row("put, get, txn, ls, du, del, history")
def keys(cell: Cell) -> None:
    if cell.cluster.setup.origin:
        assert cell.run(f"get {OLD_KEY} --print-value-only") == "old\n"
    assert cell.run("put app/keys/a", stdin=(large := "x" * 100_000)) == "OK\n"
    assert cell.run("get app/keys/ --prefix") == f"app/keys/a\n{large}\n"
    assert cell.run("txn", stdin='version("app/keys/a") = "1"\n\nput app/keys/b 2\n\n\n').startswith("SUCCESS")
    assert cell.admin.get_value("app/keys/b") == b"2"
    assert cell.run("ls app/keys/") == "app/keys/a\napp/keys/b\n"
    assert cell.json("du app/keys/")["keys"] == 2
    assert cell.run("del app/keys/ --prefix") == "2\n"
    assert cell.admin.get("app/keys/", prefix=True).count == 0
    cell.put("app/keys-later", "the history must end without an event at the newest revision")
    assert cell.run("history app/keys/b").endswith("\tDELETE\tapp/keys/b\n")


@row("history --deletions, undo")
def undo(cell: Cell) -> None:
    cell.admin.put("app/undo/a", "leased", ttl=600)
    cell.put("app/undo/b")
    revision = cell.admin.delete("app/undo/", prefix=True).header.revision
    cell.put("app/undo/b", "later")
    assert cell.run("history --deletions app/undo/ --prefix") == f"{revision}\t2 keys\tapp/undo/a to app/undo/b\n"
    cell.run(f"undo {revision} --prefix app/")
    pairs = cell.admin.get("app/undo/", prefix=True).kvs
    assert [(one.value, bool(one.lease)) for one in pairs] == [(b"leased", True), (b"later", False)]


@row("watch")
def watch(cell: Cell) -> None:
    watching = cell.start(f"watch app/watch --rev={cell.put('app/watch', 'first')}")
    watching.expect("first")
    cell.put("app/watch", "second")
    watching.expect("PUT\napp/watch\nfirst\nPUT\napp/watch\nsecond\n")


@row("compaction, defrag")
def compaction(cell: Cell) -> None:
    revision = cell.put("app/compaction")
    assert cell.run(f"compaction {revision} --physical") == f"compacted revision {revision}\n"
    assert cell.settled().call(m.HashKVRequest()).compact_revision == revision
    assert "Finished defragmenting" in cell.run("defrag")


@row("lease grant, lease timetolive, lease keep-alive, lease list, lease revoke")
def leases(cell: Cell) -> None:
    number = cell.json("lease grant 600")["ID"]
    cell.admin.put("app/leased", lease=number)
    assert re.search(r"TTL\(600s\).*app/leased", cell.run(f"lease timetolive {number:x} --keys"))
    assert "TTL(600)" in cell.run(f"lease keep-alive {number:x} --once")
    cell.start(f"lease keep-alive {number:x}").expect("TTL(600)")
    assert f"{number:016x}" in cell.run("lease list")
    assert "revoked" in cell.run(f"lease revoke {number:x}")
    assert cell.admin.get_value("app/leased") is None


@row("export, import")
def export_and_import(cell: Cell) -> None:
    lease = cell.admin.lease_grant(600).ID
    cell.admin.put("app/export/a", "1", lease=lease)
    cell.run("export keys.jsonl --prefix app/export/")
    cell.admin.lease_revoke(lease)
    cell.run("import keys.jsonl")
    (pair,) = cell.admin.get("app/export/a").kvs
    assert (pair.value, bool(pair.lease)) == (b"1", True)


@row("make-mirror")
def mirror(cell: Cell) -> None:
    own = {name.removeprefix("ETCDCTL_").lower(): value for name, value in cell.cluster.variables().items()}
    destination = [f"--dest-{name}={own[name]}" for name in ("user", "cacert", "cert", "key") if name in own]
    cell.put("app/from/a")
    copying = cell.start("make-mirror --prefix app/from/ --dest-prefix app/to/", "ENDPOINT", *destination)
    copying.until(lambda: cell.admin.get_value("app/to/a"))
    cell.admin.delete("app/from/a")
    copying.until(lambda: not cell.admin.get_value("app/to/a"))


@row("lock, elect, locks")
def locks(cell: Cell) -> None:
    assert cell.run("lock app/lock --ttl=600 printenv ETCD_LOCK_KEY").startswith("app/lock/")
    leader = cell.start("elect app/election winner")
    leader.expect("winner")
    cell.start("elect app/election --listen").expect("winner")
    assert [(one["state"], one["owner"]) for one in cell.json("locks app/election")["locks"]] == [("holds", "winner")]
    leader.stop().succeed()
    assert [cell.admin.get(name, prefix=True).count for name in ("app/lock/", "app/election/")] == [0, 0]


@row("queue list, queue show, queue put, queue move, queue clear")
def queues(cell: Cell) -> None:
    cell.run("queue put app/queues/failed job")
    assert [(one["name"], one["waiting"]) for one in cell.json("queue list app/queues/")["queues"]] == [
        ("app/queues/failed", 1)
    ]
    assert cell.json("queue move app/queues/failed app/queues/jobs") == {"moved": 1}
    assert [one["value"] for one in cell.json("queue show app/queues/jobs")["items"]] == ["job"]
    assert cell.json("queue clear app/queues/jobs --yes")["deleted"] == 1


# -- the cluster


@row("endpoint health, endpoint status, endpoint hashkv, member list")
def inspection(cell: Cell) -> None:
    cluster, revision = cell.cluster, cell.put("app/inspection")
    cluster.wait_caught_up(cluster.member)
    assert [one["health"] for one in cell.json("endpoint health")] == [True]
    listed = [url for one in cell.json("member list")["members"] for url in one["clientURLs"]]
    is_proxy = cluster.setup.front == "grpc-proxy"  # it lists itself
    assert (cluster.endpoints.removeprefix("http://") if is_proxy else cluster.member.url) in listed
    expected = cell.admin.call(m.HashKVRequest(revision=revision)).hash
    assert [one["HashKV"]["hash"] for one in cell.json(f"endpoint hashkv --rev={revision}")] == [expected]
    assert [one["Status"]["leader"] for one in cell.json("endpoint status")] == [cluster.listed(cluster.leader).ID]


@row("top")
def top(cell: Cell) -> None:
    setup, last = cell.cluster.setup, cell.json("top --interval=10ms")[-1]
    assert (last["name"], last["role"]) == (cell.cluster.member.name, setup.endpoint)
    if setup.port == "shared":
        assert (last["errors"], last["memory_bytes"] > 0) == ([], True)
    else:  # the advertised port has no metrics
        assert "--listen-client-http-urls" in last["errors"][0]


@row("top --clients")
def top_clients(cell: Cell) -> None:
    setup, last = cell.cluster.setup, cell.json("top --clients")[-1]
    assert last["name"] == cell.cluster.member.name
    if setup.port == "shared":
        address = {"ipv4": "127.0.0.1", "ipv6": "::1", "unix": "local"}[setup.address]
        assert (last["errors"], address in (one["client"] for one in last["clients"])) == ([], True)
    else:
        assert "--listen-client-http-urls" in last["errors"][0]


@row("endpoint health --http")
def health_page(cell: Cell) -> None:
    assert [one["health"] for one in cell.json("endpoint health --http")] == [True]


@row("endpoint status --cluster")
def every_member(cell: Cell) -> None:
    found = [one["Status"]["header"]["member_id"] for one in cell.json("endpoint status --cluster")]
    assert sorted(found) == sorted(one.ID for one in cell.admin.member_list().members)


@row("alarm list, alarm disarm")
def alarms(cell: Cell) -> None:
    cell.admin.call(m.AlarmRequest(action=m.AlarmAction.ACTIVATE, memberID=7, alarm=m.AlarmType.NOSPACE))
    try:
        assert "NOSPACE" in cell.run("alarm list")
        assert "NOSPACE" in cell.run("alarm disarm")
        assert cell.admin.call(m.AlarmRequest()).alarms == []
    finally:
        cell.admin.call(m.AlarmRequest(action=m.AlarmAction.DEACTIVATE, memberID=7, alarm=m.AlarmType.NOSPACE))


@row("downgrade validate, downgrade enable, downgrade cancel", has_own_cluster=True)
def downgrade(cell: Cell) -> None:
    assert "validate success" in cell.run("downgrade validate 3.6")
    assert "enable success" in cell.run("downgrade enable 3.6")
    assert cell.settled().status().downgradeInfo.enabled
    assert "cancel success" in cell.run("downgrade cancel")
    assert not cell.settled().status().downgradeInfo.enabled


@row("check perf, check datascale")
def load_tests(cell: Cell) -> None:
    before = cell.put("app/load")
    perf = cell.start("check perf --prefix app/perf/").wait()
    # The verdict depends on the machine's load.
    assert "Throughput" in perf.stdout, str(perf)
    assert "ERROR" not in perf.stdout, str(perf)
    assert (after := cell.put("app/load")) >= before + 3
    assert "PASS: Approximate system memory used" in cell.run("check datascale --prefix app/scale/")
    assert cell.put("app/load") == after + 5
    assert cell.admin.get("app/perf/", range_end="app/scale0").count == 0


@row("member add, member update, member promote, member replace, member remove", has_own_cluster=True)
def membership(cell: Cell) -> None:
    cluster = cell.cluster
    third, fourth, fifth = map(cluster.new_member, ("m3", "m4", "m5"))
    number = cell.json(f"member add m3 --learner --peer-urls={fifth.peer_url}")["member"]["ID"]
    cell.run(f"member update {number:x} --peer-urls={third.peer_url}")
    assert number == cluster.listed(third).ID
    cell.run(f"member remove {number:x}")
    assert cluster.listed(third) is None

    printed = cell.run(f"member add m4 --learner --peer-urls={fourth.peer_url}")
    variables = dict(re.findall(r'(ETCD_\w+)="(.*)"', printed))
    cluster.serve(fourth, variables=variables)
    cluster.wait_caught_up(fourth)
    cell.run(f"member promote {cluster.listed(fourth).ID:x}")
    assert not cluster.listed(fourth).isLearner

    replacing = cell.start(f"member replace m4 {fifth.peer_url}")
    (flags,) = replacing.until(lambda: re.findall(r"trioetcd serve (.*)\n", replacing.stdout))
    cluster.serve(fifth, *shlex.split(flags))
    replacing.succeed()
    assert (cluster.listed(fourth), cluster.listed(fifth).isLearner) == (None, False)


@row("join, move-leader", has_own_cluster=True)
def joining(cell: Cell) -> None:
    cluster, revision = cell.cluster, cell.put("app/join")
    new = cluster.new_member("m3")
    new.process = cell.start("join ENDPOINTS", *new.all_flags)
    listed = new.process.until(lambda: (one := cluster.listed(new)) and not one.isLearner and one)
    cell.run(f"move-leader {listed.ID:x}")
    with cluster.client_of(new) as client:
        assert client.get("app/join").kvs[0].mod_revision == revision
        assert client.status().leader == listed.ID


@row("gateway start")
def gateway(cell: Cell) -> None:
    _read_through(cell, "gateway start")


@row("grpc-proxy start")
def grpc_proxy(cell: Cell) -> None:
    flags = [f"--data-dir={cell.cluster.folder}/proxy", *cell.cluster.proxy_tls_flags()]
    _read_through(cell, "grpc-proxy start", *flags, ETCDCTL_CACERT="", ETCDCTL_CERT="", ETCDCTL_KEY="")


def _read_through(cell: Cell, command: str, *flags: str, **variables: str) -> None:
    cluster, address = cell.cluster, f"127.0.0.1:{new_port()}"
    cell.put("app/proxies", "through")
    cluster.wait_caught_up(cluster.member)
    proxy = cell.start(f"{command} --endpoints={cluster.endpoints} --listen-addr={address}", *flags)
    proxy.expect(PROXY_READY)
    start = partial(cluster.start, f"--endpoints={address}", **variables)
    if pattern := cell.refusals.get(f"a request through {command}"):
        _check_refused(partial(start, "put", "app/proxies", "refused"), pattern)
    else:
        assert start("get", "app/proxies", "--consistency=s").succeed() == "app/proxies\nthrough\n"
    proxy.stop().succeed()


# -- users


@row(
    "role add, role grant-permission, role get, role list, role revoke-permission, role delete, user add, "
    "user grant-role, user get, user list, user passwd, user revoke-role, user delete"
)
def users(cell: Cell) -> None:
    cell.run("role add readers")
    cell.run("role grant-permission readers read books/ --prefix")
    assert "[books/, books0)" in cell.run("role get readers")
    assert "readers" in cell.run("role list").split()
    cell.run("user add ada:ada-first")
    cell.run("user grant-role ada readers")
    assert cell.run("user get ada") == "User: ada\nRoles: readers\n"
    assert "ada" in cell.run("user list").split()
    assert cell.run("user passwd ada --interactive=false", stdin="ada-second\n") == "Password updated\n"
    if cell.cluster.setup.login:
        assert cell.admin.call(m.AuthenticateRequest(name="ada", password="ada-second")).token
    cell.run("user revoke-role ada readers")
    assert cell.admin.call(m.AuthUserGetRequest(name="ada")).roles == []
    cell.run("role revoke-permission readers books/ --prefix")
    assert cell.admin.call(m.AuthRoleGetRequest(role="readers")).perm == []
    cell.run("user delete ada")
    cell.run("role delete readers")
    assert "ada" not in cell.admin.call(m.AuthUserListRequest()).users
    assert "readers" not in cell.admin.call(m.AuthRoleListRequest()).roles


@row("auth apply, auth export")
def users_file(cell: Cell) -> None:
    (cell.cluster.folder / "bea.secret").write_text("bea-secret\n")
    (cell.cluster.folder / "users.yaml").write_text(
        "roles: {writers: [{prefix: drafts/, access: write}]}\n"
        "users: {bea: {roles: [writers], password-file: bea.secret}}\n"
    )
    assert "add user bea\n" in cell.run("auth apply users.yaml")
    assert cell.json("auth export")["users"]["bea"] == {"roles": ["writers"]}
    if cell.cluster.setup.login:
        assert cell.run("auth apply users.yaml --update-passwords") == ""


@row("auth status, auth disable, auth enable", has_own_cluster=True)
def auth(cell: Cell) -> None:
    login = {} if cell.cluster.setup.login else {"ETCDCTL_USER": "root:secret"}
    if login:
        cell.admin.call(m.AuthUserAddRequest(name="root", password="secret"))
        cell.run("auth enable")
    assert "Status: true" in cell.run("auth status", **login)
    cell.run("auth disable", **login)
    assert not cell.admin.call(m.AuthStatusRequest()).enabled
    cell.run("auth enable")
    assert "Status: true" in cell.run("auth status", **login)


# -- backups and standbys


@row("snapshot save, snapshot status, utl snapshot status, snapshot restore, utl snapshot restore, utl import")
def snapshots(cell: Cell) -> None:
    revision = cell.put("app/snapshot", "saved")
    cell.cluster.wait_caught_up(cell.cluster.member)
    cell.run("snapshot save saved.snap")
    for command in ("snapshot status", "utl snapshot status"):
        assert cell.json(f"{command} saved.snap")["revision"] >= revision
    for command in ("snapshot restore", "utl snapshot restore", "utl import"):
        create = [*command.split(), cell.cluster.folder / "saved.snap"]
        with cell.other_cluster(cell.cluster.setup.alone(), create=create) as restored:
            assert restored.admin.get_value("app/snapshot") == b"saved"
        cell.not_run.remove(command)


@row("restore", has_own_cluster=True)
def pending_restore(cell: Cell) -> None:
    cluster = cell.cluster
    members = [*{one.name: one for one in (cluster.member, cluster.leader)}.values()]
    cell.put("app/restore", "saved")
    cell.as_root("snapshot", "save", "pending.snap")
    cell.put("app/restore", "later")
    for member in members:
        member.process.stop().succeed()
        assert "At its next start" in cell.run("restore pending.snap --data-dir", member.data_dir)
    for member in members:
        member.process = cluster.workshop.start("serve", *member.all_flags, cwd=cluster.folder)
    for member in members:
        member.process.expect("ready to serve client requests")
    with cluster.client_of(cluster.leader) as client:
        assert client.get_value("app/restore") == b"saved"
        assert len(client.member_list().members) == len(members)


@row("snapshot save --every")
def periodic_snapshots(cell: Cell) -> None:
    saving = cell.start("snapshot save --every 1h every.snap")
    (name,) = saving.until(lambda: re.findall(r"saved at (\S+)\n", saving.stdout))
    assert (cell.cluster.folder / name).stat().st_size > 0


def wait_backed_up(running: Process, folder: Path, revision: int) -> None:
    """Wait for the revision and a hash of the source. Polling with `backup verify` would cost much more."""

    def has_both() -> bool:
        found = Verification(Archive(Directory(folder)), lambda _: None).run().intact.values()
        return any(one.last.revision >= revision and one.last_hash and one.synced_ms for one in found)

    running.until(has_both)


@row("backup run, backup list, backup log, backup verify, backup restore, backup restore-prefix")
def backups(cell: Cell) -> None:
    cell.put("app/before")  # a hash at the compact revision is dropped if a write follows, and retried a minute later
    running = cell.start("backup run backups")
    running.expect("saved a snapshot")
    revision = cell.put("app/backup/a", "kept")
    last = cell.admin.delete("app/backup/a").header.revision
    wait_backed_up(running, cell.cluster.folder / "backups", last)
    running.stop().succeed()
    assert cell.json("backup list backups")["last_revision"] == last
    assert "The hash matches" in cell.run("backup verify backups --restore")
    assert cell.json("backup log backups app/backup/a --deletions")["revision"] == last
    cell.run(f"backup restore backups restored.snap --revision={revision}")
    assert cell.value_in("restored.snap", "app/backup/a") == b"kept"
    cell.run(f"backup restore-prefix backups app/backup/ --revision={revision} --yes")
    assert cell.admin.get_value("app/backup/a") == b"kept"


@row(
    "standby init, standby follow, standby status, standby unfence, standby promote, standby rejoin",
    has_own_cluster=True,
)
def standbys(cell: Cell) -> None:
    source = cell.cluster
    cell.as_root("snapshot", "save", "source.snap")
    with cell.other_cluster(create=["standby", "init", source.folder / "source.snap"]) as standby:
        cell.not_run.remove("standby init")
        cell.put("app/standby", "copied")
        following = cell.start("standby follow", on=standby, source=source)
        following.until(lambda: standby.admin.get("app/standby", serializable=True).kvs)
        assert cell.json("standby status", on=standby)["state"] == "standby"
        assert "has not fenced" in cell.run("standby unfence", on=standby, source=source)
        assert "Promoted" in cell.run("standby promote --fence-source --max-pause=1m", on=standby, source=source)
        following.succeed()
        standby.admin.put("app/standby", "promoted")
        assert "is a standby" in cell.run("standby rejoin", on=source, source=standby)
        assert cell.json("standby status", on=source)["phase"] == "following"


# -- a member and its files


@row(
    "config show, check, utl wal dump, utl hashkv, utl export, utl defrag, utl migrate, recover, serve",
    has_own_cluster=True,
)
def files(cell: Cell) -> None:
    cluster, member, revision = cell.cluster, cell.cluster.member, cell.put("app/files", "on disk")
    cluster.wait_caught_up(member)
    expected = cell.admin.call(m.HashKVRequest(revision=revision)).hash
    assert member.peer_url in cell.run("config show", *member.all_flags)
    member.process.stop().succeed()
    assert re.findall(r"^\S+", cell.run("check", member.data_dir, *member.wal_flags), re.MULTILINE)[:2] == ["ok", "ok"]
    assert "app/files" in cell.run("utl wal dump", member.data_dir, *member.wal_flags)
    cell.run("utl export", member.data_dir, "exported.snap", *member.wal_flags)
    assert cell.value_in("exported.snap", "app/files") == b"on disk"
    assert "The voters of the cluster: m" in cell.run("recover", member.data_dir, *member.wal_flags)
    _link_wal(cell, member)
    assert cell.json("utl hashkv", member.data_dir)["hash"] == expected
    cell.run("utl defrag --data-dir", member.data_dir)
    cell.run("utl migrate --target-version=3.7 --data-dir", member.data_dir)
    assert "The voters of the cluster: m" in cell.run("recover", member.data_dir)
    member.process = cell.start("serve", *member.all_flags)
    member.process.expect("ready to serve client requests")
    with cluster.client_of(member) as client:
        assert client.get("app/files", serializable=True).kvs[0].value == b"on disk"


def _link_wal(cell: Cell, member: Member) -> None:
    """An export of several directories takes no --wal-dir, and prints a command that links the directory instead."""
    if member.wal_dir:
        refusal = cell.start("utl export", member.data_dir, member.data_dir, "several.snap").wait()
        (link,) = re.findall(r"ln -s WAL-DIR (\S+)", refusal.stderr)
        Path(link).symlink_to(member.wal_dir)


# -- commands that use no cluster


@row(
    "cert ca, cert member, cert client, cert browser, cert list, cert rotate-ca, cert renew, cert retire-ca",
    needs_no_cluster=True,
)
def certificates(cell: Cell) -> None:
    for line in ("ca", "member 127.0.0.1 --name=one", "client ada", "browser ada"):
        cell.run(f"cert {line} --dir=certs")
    folder = cell.cluster.folder / "certs"
    assert (folder / "ada.p12").stat().st_size > 0
    before = {name: (folder / f"{name}.pem").read_text() for name in ("ca", "one", "ada")}
    for line in ("rotate-ca", "renew", "retire-ca"):
        cell.run(f"cert {line} --dir=certs")
    listed = cell.run("cert list --dir=certs")
    for name, old in before.items():
        assert name in listed
        assert old not in (folder / f"{name}.pem").read_text()


@row("version, utl version, options, completion", needs_no_cluster=True)
def texts(cell: Cell) -> None:
    assert cell.run("version").startswith("etcdctl version: 3.")
    assert cell.run("utl version").startswith("etcdutl version: 3.")
    assert "--endpoints" in cell.run("options")
    assert "_TRIOETCD_COMPLETE" in cell.run("completion bash")
