"""A row provokes some output in one setup, runs the commands and settings in it, and checks their results."""

import re
import shlex
import signal
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, NamedTuple

import yaml

from tests.setups.clusters import Cluster, Member, Setup
from tests.setups.commands import wait_backed_up
from tests.setups.launcher import Process
from tests.setups.terminal import READY, Terminal, find, move_aside, refused, text_of
from trioetcd.api import messages as m
from trioetcd.tools.certificates import issuing
from trioetcd.tools.certificates.directory import CertificateDirectory


class Row(NamedTuple):
    run: Callable[[Terminal], None]
    applies: Callable[[Setup], bool]
    own_cluster: Callable[[Setup], Setup] | None
    """Derives the setup of a cluster for this row alone, if the row stops its cluster or changes it for good."""


ROWS: dict[str, Row] = {}


def row(
    applies: Callable[[Setup], bool] = lambda _: True, own_cluster: Callable[[Setup], Setup] | None = None
) -> Callable[[Any], None]:
    def add(run: Callable[[Terminal], None]) -> None:
        ROWS[run.__name__] = Row(run, applies, own_cluster)

    return add


def is_direct(setup: Setup) -> bool:
    """The other setups differ only in the way to a member, which does not affect its own messages or its files."""
    return (setup.front, setup.endpoint, setup.user) == ("", "leader", "root")


def has_unusual_files(setup: Setup) -> bool:
    return bool(setup.wal or setup.origin)


def add_learner(cluster: Cluster, name: str, *more: str) -> tuple[Member, list[str]]:
    """Start a learner, which the cluster can lose. Also return the flags of its first start."""
    new = cluster.new_member(name)
    added = cluster.admin.call(m.MemberAddRequest(peerURLs=[new.peer_url], isLearner=True))
    listed = ",".join(f"{one.name or name}={one.peerURLs[0]}" for one in added.members)
    flags = [f"--initial-cluster={listed}", "--initial-cluster-state=existing"]
    cluster.serve(new, *flags, *more)
    return new, flags


def failed_start(cluster: Cluster, member: Member, *flags: str) -> Process:
    return refused(cluster.workshop.start("serve", *member.all_flags, *flags, cwd=cluster.folder))


def finish_replacement(terminal: Terminal, replacing: Process, new: Member) -> None:
    terminal.serve(new, *terminal.words(find(replacing, "trioetcd serve")))
    replacing.succeed()
    assert_is_voter(terminal.cluster, new)


def assert_is_voter(cluster: Cluster, member: Member) -> None:
    member.process.until(lambda: (one := cluster.listed(member)) and not one.isLearner)
    revision = cluster.admin.put("app/voter").header.revision
    with cluster.client_of(member) as client:
        assert client.get("app/voter").kvs[0].mod_revision == revision


# -- commands that carry their connection flags


@row(lambda setup: setup.endpoint != "learner")
def used_prefix(terminal: Terminal) -> None:
    admin, prefix = terminal.cluster.admin, "app/it's $used */"
    for key in (f"{prefix}a", "app/it's"):
        admin.put(key)
    refusal = refused(terminal.start_with_flags("check", "perf", "--prefix", prefix))
    terminal.paste_without_settings(find(refusal, "trioetcd del")).succeed()
    assert [one.key for one in admin.get("app/it", prefix=True).kvs] == [b"app/it's"]


@row(lambda setup: setup.endpoint != "learner" and setup.user == "root")
def history(terminal: Terminal) -> None:
    admin = terminal.cluster.admin
    admin.put("app/history", "x" * 100_000)
    revision = admin.put("app/history", "new").header.revision
    terminal.paste_without_settings(find(terminal.start_with_flags("du"), "trioetcd compaction")).succeed()
    assert admin.get_value("app/history") == b"new"
    assert admin.call(m.HashKVRequest()).compact_revision == revision


# -- membership


@row()
def member_add(terminal: Terminal) -> None:
    """Other members have not started, so they have no names yet."""
    cluster = terminal.cluster
    others = ["first"] if cluster.setup.endpoint == "learner" else ["first", "second"]  # at most three learners
    new = cluster.new_member("it's $new")
    for one in (*map(cluster.new_member, others), new):
        added = terminal.start("member", "add", one.name, "--learner", f"--peer-urls={one.peer_url}")
        added.succeed()
    terminal.serve(new, "serve", **terminal.variables(added))
    assert new.process.until(lambda: cluster.listed(new).name) == new.name


@row()
def unknown_member(terminal: Terminal) -> None:
    cluster = terminal.cluster
    new = cluster.new_member("new")
    command = ("member", "replace", "long gone", new.peer_url)
    refusal = refused(terminal.start(*command))
    assert cluster.leader.name in terminal.paste_elsewhere(find(refusal, "trioetcd member list")).succeed()
    terminal.paste(find(refusal, "trioetcd member add")).succeed()
    replacing = terminal.start(*command)
    replacing.expect("ETCD_INITIAL_CLUSTER_STATE")
    terminal.serve(new, "serve", **terminal.variables(replacing))
    replacing.succeed()
    assert_is_voter(cluster, new)

    old, _ = add_learner(cluster, "old")
    refusal = refused(terminal.start("member", "replace", old.name, new.peer_url))
    terminal.paste(find(refusal, "trioetcd member remove")).succeed()
    assert cluster.listed(old) is None


@row(lambda setup: setup.endpoint == "follower")  # the two voters can do without a third
def shared_client_url(terminal: Terminal) -> None:
    """Another member responds at the client URL of the one that is down, as behind a load balancer."""
    cluster = terminal.cluster
    old, _ = add_learner(cluster, "balanced", f"--advertise-client-urls={cluster.endpoints}")
    cluster.wait_caught_up(old)
    cluster.admin.call(m.MemberPromoteRequest(ID=cluster.listed(old).ID))
    old.process.stop()
    move_aside(old)
    command = ("member", "replace", old.name, old.peer_url)
    refusal = refused(terminal.start(*command))
    terminal.paste(find(refusal, "trioetcd member remove")).succeed()
    add = terminal.words(find(refusal, "trioetcd member add"), {"NAME": old.name, "NEW-URL": old.peer_url})
    terminal.start(*add).succeed()
    finish_replacement(terminal, terminal.start(*command), old)


@row(lambda setup: setup.endpoint == "follower", own_cluster=lambda setup: replace(setup, flags=("--auto-replace",)))
def twin(terminal: Terminal) -> None:
    cluster, running = terminal.cluster, terminal.cluster.member
    new = cluster.new_member("twin")
    copy = replace(new, name=running.name, peer_url=running.peer_url)
    both = ",".join(f"{one.name}={one.peer_url}" for one in (cluster.leader, running))
    impatient = ("--election-timeout=50", "--heartbeat-interval=10")  # they set how long it tries
    refusal = failed_start(cluster, copy, f"--initial-cluster={both}", "--initial-cluster-state=existing", *impatient)
    assert "is still running" in refusal.stderr, str(refusal)
    new.process = terminal.paste(find(refusal, "trioetcd join"), "ENDPOINTS", *new.all_flags)
    assert_is_voter(cluster, new)


@row(is_direct)
def lost_data(terminal: Terminal) -> None:
    cluster = terminal.cluster
    lost, flags = add_learner(cluster, "lost")
    lost.process.stop()
    move_aside(lost)
    advice = find(failed_start(cluster, lost, *flags), "trioetcd member replace")
    move_aside(lost)
    finish_replacement(terminal, terminal.paste_elsewhere(advice), lost)


@row()
def join_at_a_used_url(terminal: Terminal) -> None:
    cluster = terminal.cluster
    lost, _ = add_learner(cluster, "used")
    lost.process.stop()
    move_aside(lost)
    refusal = refused(terminal.start("join", "ENDPOINTS", *lost.all_flags))
    finish_replacement(terminal, terminal.paste_elsewhere(find(refusal, "trioetcd member replace")), lost)


@row(is_direct)
def moved_member(terminal: Terminal) -> None:
    cluster = terminal.cluster
    old, _ = add_learner(cluster, "moved")
    old.process.stop()
    moved = cluster.new_member(old.name)
    moved.process = cluster.workshop.start("serve", *moved.all_flags, cwd=cluster.folder)
    terminal.paste_elsewhere(find(moved.process, "trioetcd member update")).succeed()
    moved.process.expect(READY)
    assert (cluster.listed(old), cluster.listed(moved).name) == (None, old.name)


@row(is_direct)
def removed_member(terminal: Terminal) -> None:
    cluster = terminal.cluster
    removed, flags = add_learner(cluster, "removed")
    cluster.admin.call(m.MemberRemoveRequest(ID=cluster.listed(removed).ID))
    advice = re.findall(r"run (trioetcd join)$", text_of(removed.process.wait()), re.MULTILINE)[0]
    move_aside(removed)
    removed.process = terminal.paste(advice, "ENDPOINTS", *removed.all_flags, *flags)
    assert_is_voter(cluster, removed)


# -- a member and its files


@row(lambda setup: is_direct(setup) or bool(setup.flags))
def shown_configuration(terminal: Terminal) -> None:
    cluster = terminal.cluster
    member, flags = add_learner(cluster, "0123")
    member.process.stop()
    shown = terminal.start("config", "show", *member.all_flags, *flags).succeed()
    (file := cluster.folder / "shown.yaml").write_text(shown)
    again = terminal.start("config", "show", f"--config-file={file}").succeed()
    assert yaml.load(again, yaml.BaseLoader) == yaml.load(shown, yaml.BaseLoader)
    member.process = terminal.start("serve", f"--config-file={file}")
    member.process.expect(READY)
    cluster.admin.put("app/shown")
    cluster.wait_caught_up(member)  # it uses the same URLs and certificates
    assert cluster.listed(member).name == member.name


def link_wal(terminal: Terminal, member: Member, start: Callable[[], Process]) -> None:
    """Follow the advice of a command that does not find a separate WAL directory."""
    if member.wal_dir:
        terminal.shell(find(refused(start()), "ln -s").replace("WAL-DIR", shlex.quote(str(member.wal_dir)), 1))


def recover(terminal: Terminal, member: Member, start: Callable[[], Process]) -> None:
    """Follow the advice of `recover`, which `start` runs."""
    (advice := start()).succeed()
    terminal.shell("\n".join(re.findall(r"^  ((?:cp|rm) .*)", advice.stdout, re.MULTILINE)))
    terminal.start("check", f"{member.data_dir}.copy").succeed()
    others = shlex.join(one for one in member.all_flags if not one.startswith(("--data-dir", "--wal-dir")))
    member.process = terminal.start(*terminal.words(find(advice, "trioetcd serve"), {"...": others}))
    member.process.expect(READY)
    with terminal.cluster.client_of(member) as client:
        assert client.get_value("app/recovered") == b"kept"
        assert [one.name for one in client.member_list().members] == [member.name]
        client.put("app/after-the-force")


@row(is_direct, own_cluster=lambda setup: replace(setup, endpoint="follower"))
def lost_quorum(terminal: Terminal) -> None:
    """One of two members is forced. The other first keeps its own data instead, and then rejoins."""
    cluster = terminal.cluster
    survivor, former = cluster.leader, cluster.member
    terminal.endpoints = survivor.url
    cluster.admin.put("app/recovered", "kept")
    cluster.wait_caught_up(former)
    for member in (former, survivor):
        member.process.stop(signal.SIGKILL)
    recover(terminal, survivor, lambda: terminal.start("recover", survivor.data_dir, *survivor.wal_flags))
    refusal = failed_start(cluster, former)

    survivor.process.stop()
    recover(terminal, former, lambda: terminal.paste(find(refusal, "trioetcd recover /")))
    former.process.stop()

    move_aside(former)
    cluster.serve(survivor)
    terminal.paste_elsewhere(find(refusal, "trioetcd member add")).succeed()
    finish_replacement(terminal, terminal.paste_elsewhere(find(refusal, "trioetcd member replace")), former)


def value_in(cluster: Cluster, snapshot: str) -> bytes | None:
    create = ["snapshot", "restore", cluster.folder / snapshot]
    with cluster.workshop.cluster(cluster.setup.alone(), create=create) as restored:
        return restored.admin.get_value("app/files")


@row(has_unusual_files, own_cluster=lambda setup: setup)
def stopped_member(terminal: Terminal) -> None:
    cluster, member = terminal.cluster, terminal.cluster.leader
    for key in ("app/files", "app/damaged", "app/last"):
        cluster.admin.put(key, "kept")
    member.process.stop().succeed()
    refusal = refused(terminal.start("utl", "migrate", "--target-version=3.5", f"--data-dir={member.data_dir}"))
    export = partial(terminal.paste, find(refusal, "trioetcd utl export"))
    link_wal(terminal, member, export)
    export().succeed()
    assert value_in(cluster, "etcd.snap") == b"kept"

    segment = max((member.wal_dir or member.data_dir / "member/wal").glob("*.wal"))
    with segment.open("r+b") as file:
        file.seek(file.read(1 << 20).index(b"app/damaged"))
        file.write(b"x")
    checked = refused(terminal.start("check", member.data_dir, *member.wal_flags))
    assert "Later writes may be missing" in terminal.paste(find(checked, "trioetcd utl export")).succeed()
    assert value_in(cluster, "salvaged.snap") == b"kept"


# -- backups and standbys


@row(is_direct)
def deleted_prefix(terminal: Terminal) -> None:
    cluster = terminal.cluster
    revision = cluster.admin.put("app/backup/a", "kept").header.revision
    running = terminal.start("backup", "run", "backups")
    running.expect("saved a snapshot")
    wait_backed_up(running, cluster.folder / "backups", cluster.admin.delete("app/backup/a").header.revision)
    running.stop().succeed()
    command = ("backup", "restore-prefix", "backups", "app/backup/")
    advice = find(refused(terminal.start(*command)), "backup log")
    assert str(revision + 1) in terminal.paste(f"trioetcd {advice}", "backups", "app/backup/a").succeed()
    (flag,) = re.findall(r"add (--\S+)", refused(terminal.start(*command, f"--revision={revision}")).stderr)
    terminal.start(*command, f"--revision={revision}", flag).succeed()
    assert cluster.admin.get_value("app/backup/a") == b"kept"


@row(lambda setup: setup.endpoint == "leader" and setup.user == "root", own_cluster=lambda setup: setup)
def failback(terminal: Terminal) -> None:
    """The source has an unknown fence at first, and later a write that the promoted standby lacks."""
    former = terminal.cluster
    terminal.start("snapshot", "save", "source.snap").succeed()
    with former.workshop.cluster(former.setup, create=["standby", "init", former.folder / "source.snap"]) as standby:
        there = Terminal(standby, terminal.pasted)
        former.admin.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, 99, m.AlarmType.CORRUPT))
        refusal = refused(there.start("standby", "unfence", source=former))
        terminal.paste(find(refusal, "trioetcd alarm disarm")).succeed()
        former.admin.put("app/unreplicated")
        rejoin = find(there.start("standby", "promote", "--force").wait(), "trioetcd standby rejoin")
        discard = find(refused(terminal.paste(rejoin, source=standby)), "trioetcd standby rejoin")
        (rejoined := terminal.paste(discard, source=standby)).succeed()
        following = terminal.paste(find(rejoined, "trioetcd standby follow"), source=standby)
        standby.admin.put("app/promoted")
        following.until(lambda: former.admin.get("app/promoted", serializable=True).kvs)
        assert not former.admin.get("app/unreplicated", serializable=True).kvs


# -- commands that use no cluster


@row(lambda setup: setup.login == "certificate" and is_direct(setup))
def browser_bundle(terminal: Terminal) -> None:
    def cert(*words: str) -> Process:
        return terminal.start("cert", *words, "--dir=our certs")

    cert("ca").succeed()
    cert("member", "m1").succeed()
    terminal.paste(find(refused(cert("browser", "ann")), "trioetcd cert client")).succeed()
    advice = find(refused(cert("browser", "m1")), "trioetcd cert client")
    terminal.start(*terminal.words(advice, {"USER": "bob"})).succeed()
    files, key = CertificateDirectory(terminal.cluster.folder / "our certs"), issuing.new_key()
    past = issuing.Period(datetime.now(UTC) - timedelta(days=5), 1)
    files.create("old", files.authority().issue_client(key.public_key(), "old", past), key)
    terminal.paste(find(refused(cert("browser", "old")), "trioetcd cert renew")).succeed()
    for name in ("ann", "bob", "old"):
        cert("browser", name).succeed()
