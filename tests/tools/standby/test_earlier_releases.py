"""Standbys that earlier releases wrote continue after an upgrade. Supported releases also mix, and roll back."""

import re
import shutil
from dataclasses import replace

import pytest

from tests.compatibility.frozen.archive import HOLDERS
from tests.harness.releases import SUPPORTED, earlier_command, extract_earlier_version
from tests.harness.servers import REPOSITORY, Server, command_of, running
from tests.manual.page import Page
from tests.tools.standby.deployment import page
from tests.tools.standby.upgrading import (
    FOREIGN_FENCE,
    data_of,
    leave_fence,
    overwrite_and_compact,
    serving,
    status_of,
    stop,
    thawed_clusters,
    use_release,
    wait_copied,
    with_full_disk,
)
from trioetcd.api import messages as m
from trioetcd.client import blocking

__all__ = ["page"]

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def use_state(page: Page, member: Server, state: str) -> None:
    if (data := data_of(page, member)).exists():
        shutil.rmtree(data)
    shutil.copytree(page.folder / state, data)


def test_a_standby_of_0_4_0_acquires_an_identity_in_an_upgrade(page: Page) -> None:
    source, standby, _ = thawed_clusters(page, "0.4.0", "standby_without_identity")
    follow = page.blocks("Creating a standby")[2]
    with serving(source) as client, running(*standby):
        replicator = page.talk(follow)
        wait_copied(page, standby, client.put("k", "after the upgrade").header.revision)
        stop(replicator)
        revision = overwrite_and_compact(client)  # only the identity can justify this resync
        replicator = page.talk(follow)
        wait_copied(page, standby, revision)
        page.wait_for(lambda: status_of(standby[0]).verified_revision == revision, "a hash check")
        stop(replicator)


def test_a_resync_that_0_4_0_left_unfinished_is_finished_or_abandoned(page: Page) -> None:
    source, (member,), expected = thawed_clusters(page, "0.4.0", "unfinished_resync")
    use_state(page, member, "installing")
    member.use_program(with_full_disk(REPOSITORY))
    with running(member):
        status = status_of(member)
        assert (status.header.revision, "was abandoned" in status.error) == (2, True)
    member.use_program(command_of("trioetcd"))
    with serving(source) as client:
        for state in ("installing", "staging"):
            use_state(page, member, state)
            with running(member):
                assert status_of(member).header.revision == (expected["revision"] if state == "installing" else 2)
                replicator = page.talk(page.blocks("Creating a standby")[2])
                wait_copied(page, [member], client.put("k", state).header.revision)
                stop(replicator)


def test_a_standby_that_0_4_0_left_behind_a_compaction_is_resynced_only_with_evidence_or_consent(page: Page) -> None:
    """The source has overwritten the standby's only key, so the data cannot show that the history is the same."""
    source, (member,), expected = thawed_clusters(page, "0.4.0", "unproven_resync")
    follow = page.blocks("Creating a standby")[2].strip()
    with serving(source) as client:
        for state in ("installing", "staging", "behind"):
            use_state(page, member, state)
            with running(member), blocking.connect([member.client_url]) as copy:
                flag = ""
                if state != "installing":
                    (flag,) = re.findall(r"nothing proves .* pass (\S+) to", page.run(f"! {follow} 2>&1"))
                    kept = copy.get("k", serializable=True)
                    assert (kept.header.revision, kept.kvs[0].value) == (expected["copied"], b"by 0.4.0")
                replicator = page.talk(f"{follow} {flag}")
                wait_copied(page, [member], client.put("k", state).header.revision)
                stop(replicator)
        revision = overwrite_and_compact(client)
        with running(member):  # the flag was needed only once
            page.talk(follow)
            wait_copied(page, [member], revision)


def test_a_standby_of_0_5_0_keeps_its_state_through_an_upgrade(page: Page) -> None:
    source, standby, _ = thawed_clusters(page, "0.5.0", "overtaken_standby")
    follow, (promote, unfence) = page.blocks("Creating a standby")[2], page.blocks("Promoting")
    with serving(source) as client, running(*standby):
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
        client.call(FOREIGN_FENCE)
        page.wait_for(lambda: all(status_of(one).error for one in standby), "the fence to be recorded")
        stop(replicator)
        page.wait_for(lambda: len({hash_of(one) for one in standby}) == 1, "the members' hashes to match")
        client.call(replace(FOREIGN_FENCE, action=m.AlarmAction.DEACTIVATE))
        assert f"Promoted at revision {revision}" in page.run(promote.replace("./switch-clients", "true"))


@pytest.mark.parametrize("version", HOLDERS["fence"])
def test_a_standby_and_a_fence_survive_an_upgrade_a_rollback_and_a_forced_start(page: Page, version: str) -> None:
    source, standby, _ = thawed_clusters(page, version, "fence")
    follow, (promote, unfence) = page.blocks("Creating a standby")[2], page.blocks("Promoting")
    current = command_of("trioetcd")
    if version in SUPPORTED:
        standby[1].use_program(earlier := earlier_command(extract_earlier_version(page.folder / "old", version)))

    def lift_fence(release: list[str]) -> None:
        use_release(page, release)
        assert "The fence was lifted" in page.run(unfence)
        client.put("k", "after the fence")

    with serving(source) as client:
        with running(*standby):
            lift_fence(current)
            revision = overwrite_and_compact(client)  # both releases vote on this resync
            replicator = page.talk(follow)
            wait_copied(page, standby, revision)
            stop(replicator)
            page.wait_for(lambda: len({hash_of(one) for one in standby}) == 1, "the members' hashes to match")
            leave_fence(page)
        if version in SUPPORTED:
            standby[0].use_program(earlier)
            with running(*standby):
                lift_fence(earlier)
                leave_fence(page)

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
