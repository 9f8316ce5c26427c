"""Runs the commands in MIGRATION.md and KUBERNETES.md on three members configured as kubeadm configures etcd."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.harness.calls import call, wait_for
from tests.harness.certificates import Certificates
from tests.harness.kubernetes import KubeApiServer
from tests.harness.programs import program
from tests.harness.servers import Server, cluster_of, command_of, free_ports, running
from tests.manual.page import Page
from tests.process.client import ALL_KEYS, text
from tests.process.writer import Writer
from tests.third_party.kubernetes_load import LIFECYCLE, WRITERS, Load
from tests.tools.standby.deployment import create_members
from trioetcd.client import blocking
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.process

KUBEADM_FLAGS = (
    "--feature-gates=InitialCorruptCheck=true",
    "--snapshot-count=10000",
    "--watch-progress-notify-interval=5s",
)


@pytest.fixture
def page(tmp_path: Path) -> Page:
    page = Page("MIGRATION.md", tmp_path)
    page.environment["PATH"] = os.pathsep.join((str(tmp_path / ".venv" / "bin"), os.environ["PATH"]))
    return page


def stop_under_load(members: list[Server], prefix: str) -> set[str]:
    """Stop the members one by one, so that the first lacks some writes. Return the acknowledged keys."""
    with (
        blocking.connect([members[2].client_url], tls=members[2].tls, retry_seconds=1) as client,
        Writer(lambda key: client.put(prefix + key, "v")) as writer,
    ):
        members[0].stop()
        target = len(writer.acknowledged) + 5
        wait_for(lambda: len(writer.acknowledged) > target or None, "more writes", seconds_max=60)
        members[2].kill()
        members[1].kill()
    return {prefix + key for key in writer.acknowledged}


def keys(member: Server) -> set[str]:
    return {text(kv["key"]) for kv in call(member, "/v3/kv/range", ALL_KEYS, seconds_max=30)["kvs"]}


class Deployment:
    """Three etcd members with mutual TLS, whose program and data directories the pages' commands replace."""

    def __init__(self, page: Page) -> None:
        self._page = page
        members = self.members = cluster_of("newest-etcd", page.folder, count=3, extra=KUBEADM_FLAGS)
        certificates = self.certificates = Certificates(page.folder)
        certificates.secure(members)
        links = {
            ".venv/bin/etcdutl": program("etcdutl"),
            "etcd": Path(sys.executable).with_name("trioetcd"),
            "ca.crt": certificates.ca,
            "healthcheck-client.crt": certificates.certificate,
            "healthcheck-client.key": certificates.key,
        }
        for name, target in links.items():
            (page.folder / name).symlink_to(target)
        peers = self._peers = [f"{member.name}=https://127.0.0.1:{member.peer_port}" for member in members]
        page.environment.update(CLUSTER=",".join(peers), PKI=str(page.folder), ENDPOINT=members[0].client_url)

    def migrate(self) -> None:
        self._switch(*self._page.blocks("A cluster"), [str(self._page.folder / "etcd")], "trioetcd")

    def roll_back(self) -> None:
        export, restore = self._page.blocks("Back to etcd")
        self._page.run(export)
        self._switch(restore, command_of("newest-etcd"), "etcd")

    def _switch(self, block: str, command: list[str], suffix: str) -> None:
        for number, member in enumerate(self.members):
            self._page.environment.update(NAME=member.name, PEER_URL=self._peers[number].partition("=")[2])
            self._page.run(block)
            member.use_program(command)
            member.command = [
                *member.command,
                f"--data-dir={member.data_dir}.{suffix}",
                f"--listen-metrics-urls=http://127.0.0.1:{free_ports(1)[0]}",
                f"--initial-cluster={','.join(self._peers[: number + 1])}",  # kubeadm adds members one at a time
                f"--initial-cluster-state={'existing' if number else 'new'}",
            ]


@pytest.mark.timeout(400)
def test_a_cluster_migrates_and_rolls_back_without_losing_a_write(page: Page) -> None:
    deployment = Deployment(page)
    members = deployment.members
    with running(*members):
        acknowledged = stop_under_load(members, "etcd/")
    deployment.migrate()
    backup, restore = page.blocks("Backup and restore", of="KUBERNETES.md")
    with running(*members):
        assert keys(members[0]) >= acknowledged
        page.run(backup)
        acknowledged |= stop_under_load(members, "trioetcd/")
    deployment.roll_back()
    with running(*members):
        assert keys(members[0]) >= acknowledged
    assert "revision 1000000" in page.run(f'{restore}trioetcd check "$NAME.restored"')


@pytest.mark.timeout(600)
def test_kube_apiserver_loses_no_writes_or_watch_events_during_migration_and_rollback(page: Page) -> None:
    deployment = Deployment(page)
    members = deployment.members
    api = KubeApiServer(members, deployment.certificates, page.folder)
    with running(*members), ThreadPoolExecutor(WRITERS + 1) as pool, api:
        load = Load(api, pool)
        for switch in (deployment.migrate, deployment.roll_back):
            load.wait_for_progress()
            for member in members:
                member.kill()
            switch()
            for member in members:
                member.spawn()
        load.wait_for_progress()
        load.finish()
    assert load.events == {name: LIFECYCLE for names in load.completed for name in names}


def test_the_documented_commands_copy_keys_between_clusters(page: Page) -> None:
    with MemoryServer() as old, MemoryServer() as new, old.connect() as source, new.connect() as target:
        source.put("a", "b")
        page.environment.update(OLD=old.endpoints[0], NEW=new.endpoints[0])
        export, dump = page.blocks("Copying keys")
        page.run(export)
        assert target.get("a").kvs[0].value == b"b"

        source.put("a", "c")
        page.run(f'etcdctl() {{ trioetcd "$@"; }}\n{dump}')
        assert target.get_value("a") == b"c"


def fencing_token(member: Server) -> int:
    with blocking.connect(member.client_url) as client, client.lock("job") as lock:
        return lock.revision


def test_fencing_tokens_start_again_after_a_copy_unless_the_revision_is_raised(page: Page) -> None:
    (old,), (new,), (restored,) = (
        cluster_of(kind, page.folder / name, count=1)
        for kind, name in (("newest-etcd", "old"), ("trioetcd", "new"), ("trioetcd", "restored"))
    )
    page.environment.update(OLD=old.client_url, NEW=new.client_url)
    with running(old, new):
        highest = max(fencing_token(old) for _ in range(10))
        with blocking.connect(old.client_url) as client:
            page.environment["REVISION"] = str(client.put("key", "x").header.revision)
        page.run(page.blocks("Copying keys")[0])
        assert fencing_token(new) < highest
        page.run(
            'trioetcd snapshot save new.snap --endpoints "$NEW"; trioetcd snapshot save old.snap --endpoints "$OLD"'
        )
    create_members(page, page.blocks("Fencing tokens")[0], [new], "restored")
    page.run(f"trioetcd restore old.snap --data-dir {restored.data_dir}")
    with running(new, restored):
        assert keys(new) == keys(restored) == {"key"}
        assert min(fencing_token(new), fencing_token(restored)) > highest
