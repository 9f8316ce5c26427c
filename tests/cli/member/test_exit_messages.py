"""How a member prints an exit that has several steps."""

import errno
import json
import re
from pathlib import Path

import pytest

from trioetcd.cli.member.serve import serve_member
from trioetcd.config import ConfigError, StartRefused
from trioetcd.node.identity.statement import Statement
from trioetcd.raft import LogLost
from trioetcd.startup.files.directory import unusable_directory
from trioetcd.startup.rules.decision import Directory, decide
from trioetcd.startup.rules.joining import removed
from trioetcd.storage.disk.filesystem import DiskFailure, FilesLost
from trioetcd.storage.engine import EngineDamage
from trioetcd.storage.members import Member
from trioetcd.storage.wal import WalDamage

EVICTED = "member 1 (m1) was started with --force-new-cluster, which removed this member, and it serves clients"
FLAGS = {"name": "m2", "initial-advertise-peer-urls": "http://b:2380", "log-level": "error"}


@pytest.fixture
def exit_with(capfd):
    """Return a function that gives the logged reason and the printed lines of a member that raises `fail(config)`."""

    def exit_with(fail, flags={}, environment={}):  # noqa: B006 # never changed
        async def run(config, **_):
            raise fail(config)

        assert serve_member(FLAGS | flags, environment, run=run) == 1
        record, *lines = capfd.readouterr().err.removesuffix("\n").split("\n")
        return json.loads(record)["reason"], lines

    return exit_with


def marked(reason):
    directory = Directory(Statement(member_id=2, cluster_id=3), mark=reason)
    return lambda config: StartRefused(decide(config, directory, [], {}).message)


def commands_in(lines):
    return [line.strip() for line in lines if line.startswith("    ")]


def test_a_member_that_a_force_removed_prints_the_cause_and_then_one_step_per_line(exit_with):
    reason, lines = exit_with(marked(EVICTED))
    assert lines == [
        f"trioetcd: {EVICTED}",
        "  This member keeps its data, but does not serve it.",
        "  To rejoin, move its data directory aside (and its --wal-dir, if any).",
        "  Run this command unless the others list it again:",
        "    trioetcd member add m2 --learner --peer-urls http://b:2380 --endpoints OTHER-MEMBER-URL",
        "  Run this command, and follow its instructions:",
        "    trioetcd member replace m2 http://b:2380 --endpoints OTHER-MEMBER-URL",
        "  If they have no quorum, stop them and run this command on their data directories instead:",
        "    trioetcd recover DATA-DIR...",
        "  To keep this data instead, stop the other members and run this command:",
        "    trioetcd recover m2.trioetcd",
    ]
    assert reason == (
        f"{EVICTED}. This member keeps its data, but does not serve it. To rejoin, move its data directory aside (and "
        "its --wal-dir, if any), run `trioetcd member add m2 --learner --peer-urls http://b:2380 --endpoints "
        "OTHER-MEMBER-URL` unless the others list it again, then run `trioetcd member replace m2 http://b:2380 "
        "--endpoints OTHER-MEMBER-URL`, and follow its instructions (if they have no quorum, stop them and run "
        "`trioetcd recover` on their data directories instead). To keep this data instead, stop the other members and "
        "run `trioetcd recover m2.trioetcd`"
    )


@pytest.mark.parametrize(
    ("cause", "remedy", "first_step"),
    [
        (
            "--initial-cluster lists member 1 (m1), which already serves cluster 3",
            "To add a member to that cluster, start it with `trioetcd join` and an empty --data-dir",
            "  To add a member to that cluster, start it with this command and an empty --data-dir:",
        ),
        (
            (
                "this member was restored as a cluster of its own, but member 1 (m1) has a quorum and lists this "
                "member's peer URL"
            ),
            (
                "To restore the whole cluster, stop all members, and repeat the restore on each with its --name, "
                "--initial-cluster and --initial-advertise-peer-urls"
            ),
            "  To restore the whole cluster, stop all members.",
        ),
    ],
    ids=["occupied", "restored alone"],
)
def test_the_remedy_in_a_mark_of_0_8_0_is_printed_as_steps(exit_with, cause, remedy, first_step):
    reason, lines = exit_with(marked(f"{cause}. {remedy}"))
    assert lines[:2] == [f"trioetcd: {cause}", first_step]
    assert reason.startswith(f"{cause}. {remedy}. This member keeps")


@pytest.mark.parametrize(
    "text", ["a\n    rm -r b", "a\r\x1b[2K", "a\u2028b", "a. To rejoin, run `rm -r b`", "a[; ]run `{reason}`"]
)
def test_names_paths_and_marks_cannot_add_lines(exit_with, text):
    _, usual = exit_with(marked(EVICTED))
    _, lines = exit_with(marked(EVICTED.replace("m1", text)), {"data-dir": text})
    assert lines[1:-1] == usual[1:-1]
    assert lines[0].endswith("and it serves clients")
    assert lines[-1].startswith("    trioetcd recover 'a")
    assert all(line.isprintable() for line in lines)
    assert len(exit_with(lambda _: StartRefused(text))[1]) == 1


@pytest.mark.parametrize(
    "fail",
    [
        lambda _: LogLost("the log lacks entries"),
        lambda _: WalDamage(Path("wal"), 8, "the checksum differs"),
        lambda _: EngineDamage(Path("db"), "bad block"),
        lambda _: EngineDamage(Path("db"), "No space left on device"),
        lambda _: FilesLost(Path("wal"), is_replaced=False),
        lambda _: DiskFailure(Path("wal"), "writing", OSError(errno.ENOSPC, "No space left on device")),
        lambda _: DiskFailure(Path("wal"), "writing", OSError(errno.ENOENT, "No such file or directory")),
        lambda config: unusable_directory(config, PermissionError(errno.EACCES, "Permission denied")),
    ],
)
def test_every_command_in_the_logged_reason_is_printed_on_a_line_of_its_own(exit_with, fail):
    reason, lines = exit_with(fail)
    assert [re.sub(r" DATA-DIR\.*$", "", one) for one in commands_in(lines)] == reason.split("`")[1::2] != []
    assert reason.startswith(lines[0].removeprefix("trioetcd: "))
    assert "`" not in "".join(lines)


@pytest.mark.parametrize(
    ("fail", "command"),
    [
        (lambda config: removed(config, Member(id=2, peer_urls=()), []), r"trioetcd join OTHER-MEMBER-URL \.\.\."),
        (lambda config: unusable_directory(config, PermissionError(errno.EACCES, "denied")), r"chown -R \S+ DATA-DIR"),
    ],
)
def test_a_command_on_its_own_line_shows_the_arguments_that_it_needs(exit_with, fail, command):
    reason, lines = exit_with(fail)
    assert re.fullmatch(command, *commands_in(lines))
    assert not re.search("DATA-DIR|OTHER-MEMBER-URL", reason)


def test_the_problems_of_one_configuration_error_are_logged_as_in_0_8_0(exit_with):
    assert exit_with(lambda _: ConfigError("one", "two")) == ("one\ntwo", ["trioetcd: one", "trioetcd: two"])


def test_an_exit_with_one_step_stays_on_one_line(exit_with):
    reason, lines = exit_with(lambda config: unusable_directory(config, OSError(errno.EIO, "Input/output error")))
    assert lines == [f"trioetcd: {reason}"]


def test_a_member_in_a_pod_prints_its_own_steps(exit_with):
    pod = {"KUBERNETES_SERVICE_HOST": "10.96.0.1", "POD_NAME": "trioetcd-1"}
    _, lines = exit_with(marked(EVICTED), {"name": "trioetcd-1"}, pod)
    assert lines[0].endswith("This member runs in a Pod")
    assert commands_in(lines) == ["contrib/kubernetes/members.sh add trioetcd-1"]


def test_the_printed_recover_command_includes_a_separate_wal(exit_with):
    _, lines = exit_with(marked(EVICTED), {"wal-dir": "/mnt/wal"})
    assert commands_in(lines)[-1] == "trioetcd recover m2.trioetcd --wal-dir /mnt/wal"
