"""Standbys that earlier releases wrote continue after an upgrade. Supported releases also mix, and roll back."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from tests.harness.releases import PREVIOUS, SUPPORTED, earlier_command, extract_earlier_version, releases_since
from tests.harness.servers import REPOSITORY, Server, cluster_of, command_of, running
from tests.manual.page import Page
from tests.tools.standby.deployment import create_standby, page, urls
from trioetcd.api import messages as m
from trioetcd.api.standby import Action, StandbyRequest, StandbyResponse
from trioetcd.client import blocking

__all__ = ["page"]

pytestmark = [pytest.mark.process, pytest.mark.timeout(600), pytest.mark.slow]

FULL_DISK = """
import errno
from trioetcd.storage.engine.transfer import EngineReceiver
def fail(*_): raise OSError(errno.ENOSPC, "No space left on device")
EngineReceiver.feed = fail
"""


def use_release(page: Page, command: list[str]) -> None:
    (page.folder / ".venv/bin/trioetcd").write_text(f'#!/bin/sh\nexec {shlex.join(command[:-1])} "$@"\n')


def with_full_disk(tree: Path) -> list[str]:
    """Return a command for a member that cannot write a second database."""
    python, flag, script, serve = earlier_command(tree)
    setup, run = script.rsplit("; ", 1)
    return [python, flag, f"{setup}{FULL_DISK}{run}", serve]


def status_of(member: Server) -> StandbyResponse:
    with blocking.connect([member.client_url]) as client:
        return client.call(StandbyRequest(Action.STATUS))


def wait_copied(page: Page, standby: list[Server], revision: int) -> None:
    for member in standby:
        with blocking.connect([member.client_url]) as copy:
            page.wait_for(lambda: copy.get("k", serializable=True).header.revision == revision, f"revision {revision}")


def stop(replicator: subprocess.Popen[str]) -> None:
    replicator.terminate()
    assert replicator.wait(60) == 0


def overwrite_and_compact(client: blocking.Client) -> int:
    client.put("k", "missed")
    client.compact(revision := client.put("k", "newest").header.revision, physical=True)
    return revision


@pytest.mark.long
def test_a_standby_of_0_4_0_acquires_an_identity_in_an_upgrade(page: Page) -> None:
    earlier, current = earlier_command(extract_earlier_version(page.folder / "old", "0.4.0")), command_of("trioetcd")
    source = cluster_of("trioetcd", page.folder / "source", count=1)
    standby = cluster_of("trioetcd", page.folder / "standby", count=2)
    follow = page.blocks("Creating a standby")[2]
    use_release(page, earlier)
    for member in (*source, *standby):
        member.use_program(earlier)
    with running(*source), blocking.connect([urls(source)]) as client:
        replicator = create_standby(page, source, standby)
        with running(*standby):
            wait_copied(page, standby, client.put("k", "by 0.4.0").header.revision)
            stop(replicator)
    use_release(page, current)
    for member in (*source, *standby):
        member.use_program(current)
    with running(*source), blocking.connect([urls(source)]) as client, running(*standby):
        replicator = page.talk(follow)
        wait_copied(page, standby, client.put("k", "after the upgrade").header.revision)
        stop(replicator)
        revision = overwrite_and_compact(client)  # only the identity can justify this resync
        replicator = page.talk(follow)
        wait_copied(page, standby, revision)
        page.wait_for(lambda: status_of(standby[0]).verified_revision == revision, "a hash check")
        stop(replicator)


@pytest.mark.long
def test_a_resync_that_0_4_0_left_unfinished_is_finished_or_abandoned(page: Page) -> None:
    tree = extract_earlier_version(page.folder / "old", "0.4.0")
    source = cluster_of("etcd", page.folder / "source", count=1)
    (member,) = standby = cluster_of("trioetcd", page.folder / "standby", count=1)
    data, follow = page.folder / f"{member.name}.trioetcd", page.blocks("Creating a standby")[2]
    use_release(page, earlier_command(tree))
    with running(*source), blocking.connect([urls(source)]) as client:
        client.put("old", "v")
        create_standby(page, source, standby).kill()
        revision = overwrite_and_compact(client)
        member.use_program(earlier_command(tree))
        with running(member), blocking.connect([urls(standby)]) as copy:
            session = copy.call(StandbyRequest(Action.CLAIM)).session
            copy.call(StandbyRequest(Action.LOAD, session, 1, b"the first chunk"))
        shutil.copytree(data, page.folder / "staging")
        member.use_program(with_full_disk(tree))
        replicator = page.talk(follow)
        assert member.run_until_exit() != 0
        replicator.kill()
        shutil.copytree(data, page.folder / "installing")

        use_release(page, command_of("trioetcd"))
        member.use_program(with_full_disk(REPOSITORY))
        with running(member):
            status = status_of(member)
            assert (status.header.revision, "was abandoned" in status.error) == (2, True)
        member.use_program(command_of("trioetcd"))
        for state in ("installing", "staging"):
            shutil.rmtree(data)
            (page.folder / state).rename(data)
            with running(member):
                assert status_of(member).header.revision == (revision if state == "installing" else 2)
                replicator = page.talk(follow)
                wait_copied(page, standby, client.put("k", state).header.revision)
                stop(replicator)


@pytest.mark.long
def test_a_standby_that_0_4_0_left_behind_a_compaction_is_resynced_only_with_evidence_or_consent(page: Page) -> None:
    """The source has overwritten the standby's only key, so the data cannot show that the history is the same."""
    tree = extract_earlier_version(page.folder / "old", "0.4.0")
    source = cluster_of("trioetcd", page.folder / "source", count=1)
    (member,) = standby = cluster_of("trioetcd", page.folder / "standby", count=1)
    data, follow = page.folder / f"{member.name}.trioetcd", page.blocks("Creating a standby")[2].strip()
    use_release(page, earlier_command(tree))
    for one in (*source, member):
        one.use_program(earlier_command(tree))
    with running(*source), blocking.connect([urls(source)]) as client:
        replicator = create_standby(page, source, standby)
        with running(member):
            wait_copied(page, standby, copied := client.put("k", "by 0.4.0").header.revision)
            stop(replicator)
        shutil.copytree(data, page.folder / "behind")
        overwrite_and_compact(client)
        with running(member), blocking.connect([urls(standby)]) as copy:
            session = copy.call(StandbyRequest(Action.CLAIM)).session
            copy.call(StandbyRequest(Action.LOAD, session, 1, b"the first chunk"))
        shutil.copytree(data, page.folder / "staging")
        member.use_program(with_full_disk(tree))
        replicator = page.talk(follow)
        assert member.run_until_exit() != 0
        replicator.kill()
        shutil.copytree(data, page.folder / "installing")

    use_release(page, command_of("trioetcd"))
    for one in (*source, member):
        one.use_program(command_of("trioetcd"))
    with running(*source), blocking.connect([urls(source)]) as client:
        for state in ("installing", "staging", "behind"):
            shutil.rmtree(data)
            (page.folder / state).rename(data)
            with running(member), blocking.connect([urls(standby)]) as copy:
                flag = ""
                if state != "installing":
                    (flag,) = re.findall(r"nothing proves .* pass (\S+) to", page.run(f"! {follow} 2>&1"))
                    kept = copy.get("k", serializable=True)
                    assert (kept.header.revision, kept.kvs[0].value) == (copied, b"by 0.4.0")
                replicator = page.talk(f"{follow} {flag}")
                wait_copied(page, standby, client.put("k", state).header.revision)
                stop(replicator)
        revision = overwrite_and_compact(client)
        with running(member):  # the flag was needed only once
            page.talk(follow)
            wait_copied(page, standby, revision)


@pytest.mark.long
def test_a_standby_of_0_5_0_keeps_its_state_through_an_upgrade(page: Page) -> None:
    earlier, current = earlier_command(extract_earlier_version(page.folder / "old", "0.5.0")), command_of("trioetcd")
    source = cluster_of("trioetcd", page.folder / "source", count=1)
    standby = cluster_of("trioetcd", page.folder / "standby", count=2)
    follow, (promote, unfence) = page.blocks("Creating a standby")[2], page.blocks("Promoting")
    foreign = m.AlarmRequest(m.AlarmAction.ACTIVATE, 99, m.AlarmType.CORRUPT)
    use_release(page, earlier)
    for member in (*source, *standby):
        member.use_program(earlier)
    with running(*source), blocking.connect([urls(source)]) as client:
        replicator = create_standby(page, source, standby)
        with running(*standby):
            wait_copied(page, standby, client.put("k", "by 0.5.0").header.revision)
            killed = page.talk(promote.replace("./switch-clients", "'kill -9 $PPID'"))
            assert killed.wait(120) == -9
            client.call(foreign)
            page.wait_for(lambda: bool(status_of(standby[0]).error), "0.5.0 to record the fence")
            stop(replicator)
        client.call(replace(foreign, action=m.AlarmAction.DEACTIVATE))

        use_release(page, current)
        for member in standby:
            member.use_program(current)
        with running(*standby):
            for member in standby:
                assert "overtaken: yes" in page.run(f"trioetcd standby status --endpoints {member.client_url}")
            assert "does not identify its standby" in page.run(f"! {promote.strip()} 2>&1")
            page.run(unfence)
            replicator = page.talk(follow)
            wait_copied(page, standby, client.put("k", "after the upgrade").header.revision)
            page.wait_for(lambda: not status_of(standby[0]).error, "the fence to be forgotten")
            stop(replicator)
            revision = overwrite_and_compact(client)  # only the history that 0.5.0 stored can justify this resync
            replicator = page.talk(follow)
            wait_copied(page, standby, revision)
            client.call(foreign)
            page.wait_for(lambda: all(status_of(one).error for one in standby), "the fence to be recorded")
            stop(replicator)
            page.wait_for(lambda: len({hash_of(one) for one in standby}) == 1, "the members' hashes to match")
            client.call(replace(foreign, action=m.AlarmAction.DEACTIVATE))
            assert f"Promoted at revision {revision}" in page.run(promote.replace("./switch-clients", "true"))


@pytest.mark.long(when=lambda version: version != PREVIOUS)
@pytest.mark.parametrize("version", releases_since("0.6.0"))
def test_a_standby_and_a_fence_survive_an_upgrade_a_rollback_and_a_forced_start(page: Page, version: str) -> None:
    earlier, current = earlier_command(extract_earlier_version(page.folder / "old", version)), command_of("trioetcd")
    source = cluster_of("trioetcd", page.folder / "source", count=1)
    standby = cluster_of("trioetcd", page.folder / "standby", count=2)
    follow, (promote, unfence) = page.blocks("Creating a standby")[2], page.blocks("Promoting")

    def leave_fence(release: list[str]) -> None:
        use_release(page, release)
        assert page.talk(promote.replace("./switch-clients", "'kill -9 $PPID'")).wait(120) == -9

    def lift_fence(release: list[str]) -> None:
        use_release(page, release)
        assert "The fence was lifted" in page.run(unfence)
        client.put("k", "after the fence")

    use_release(page, earlier)
    for member in (*source, *standby):
        member.use_program(earlier)
    with running(*source), blocking.connect([urls(source)]) as client:
        replicator = create_standby(page, source, standby)
        with running(*standby):
            wait_copied(page, standby, client.put("k", f"by {version}").header.revision)
            stop(replicator)
            leave_fence(earlier)
        for member in standby[:1] if version in SUPPORTED else standby:
            member.use_program(current)
        with running(*standby):
            lift_fence(current)
            revision = overwrite_and_compact(client)  # both releases vote on this resync
            replicator = page.talk(follow)
            wait_copied(page, standby, revision)
            stop(replicator)
            page.wait_for(lambda: len({hash_of(one) for one in standby}) == 1, "the members' hashes to match")
            leave_fence(current)
        if version in SUPPORTED:
            standby[0].use_program(earlier)
            with running(*standby):
                lift_fence(earlier)
                leave_fence(earlier)

        survivor = standby[0]
        survivor.use_program(current)
        survivor.command = [*survivor.command, "--force-new-cluster"]
        page.environment["STANDBY"] = survivor.client_url
        with running(survivor):
            lift_fence(current)
            assert "Promoted at revision" in page.run(promote.replace("./switch-clients", "true"))


def hash_of(member: Server) -> int:
    with blocking.connect([member.client_url]) as client:
        return client.call(m.HashRequest()).hash
