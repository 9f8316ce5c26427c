"""Runs every command in STANDBY.md, as written, on clusters that are secured as in the tutorial."""

import re
import subprocess
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from tests.harness.secured import Secured
from tests.harness.servers import REPOSITORY, Server, cluster_of, free_ports, running
from tests.manual.page import Page
from trioetcd.api.standby import StandbyRequest
from trioetcd.client import EtcdError, PermissionDenied, Tls, blocking

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


class Operator:
    def __init__(self, page: Page, secured: Secured) -> None:
        self.page, self.secured = page, secured
        self.used: set[str] = set()

    def block(self, heading: str, number: int = 0, **clusters: Server) -> str:
        self.page.environment.update({name: server.client_url for name, server in clusters.items()})
        self.used.add(block := self.page.blocks(heading)[number])
        return block

    def create(self, standby: Server, source: Server) -> None:
        peer_url = standby.client_url.replace(str(standby.client_port), str(standby.peer_port))
        self.page.environment.update(NAME=standby.name, PEER_URL=peer_url, CLUSTER=f"{standby.name}={peer_url}")
        for number in (0, 1):
            self.page.run(self.block("Creating a standby", number, SOURCE=source))
        directory = (self.page.folder / f"{standby.name}.trioetcd").rename(self.page.folder / str(standby.peer_port))
        standby.command = [*standby.command, f"--data-dir={directory}"]

    def set_switch(self, script: str) -> None:
        (self.page.folder / "switch-clients").write_text(f"#!/bin/sh\n{script}\n")
        (self.page.folder / "switch-clients").chmod(0o755)

    def connect(self, url: str, user: str) -> AbstractContextManager[blocking.Client]:
        ca, cert, key = self.secured.variables(user).values()
        return blocking.connect([url], tls=Tls(ca=ca, cert=cert, key=key), retry_seconds=60)

    def put(self, url: str, value: str) -> None:
        with self.connect(url, "app") as app:
            app.put("app/k", value)

    def wait_copied(self, standby: Server, value: str) -> None:
        with self.connect(standby.client_url, "app") as app:
            self.page.wait_for(lambda: app.get("app/k", serializable=True).kvs[0].value == value.encode(), value)

    def wait_overtaken(self, standby: Server, *, expected: bool) -> None:
        with self.connect(standby.client_url, "root") as root:
            self.page.wait_for(lambda: root.call(StandbyRequest()).state.is_overtaken == expected, "the fence")


def stop(process: subprocess.Popen[str]) -> None:
    process.terminate()
    process.wait(60)


def test_every_procedure_works_with_certificates_and_no_passwords(tmp_path: Path) -> None:
    page, secured = Page("STANDBY.md", tmp_path), Secured(tmp_path)
    page.environment.update(secured.variables())
    servers = [cluster_of("trioetcd", tmp_path / name, count=1)[0] for name in ("source", "first", "second")]
    secured.secure(servers)
    operator = Operator(page, secured)
    try:
        with running(servers[0]):
            secured.enable_auth(servers[:1])
            operator.put(servers[0].client_url, "initial")
            for standby in servers[1:]:
                operator.create(standby, servers[0])
            with running(*servers[1:]):
                migrate_and_fail_back(operator, *servers)
                lose_the_source_and_discard_it(operator, servers[0], servers[2])
    finally:
        page.stop_all()
    written = re.findall(r"^```sh\n(.*?)^```$", (REPOSITORY / "docs/STANDBY.md").read_text(), re.MULTILINE | re.DOTALL)
    assert operator.used == set(written)


def migrate_and_fail_back(operator: Operator, source: Server, first: Server, second: Server) -> None:
    page, block, (port,) = operator.page, operator.block, free_ports(1)
    start_gateway, gateway_url = f"trioetcd gateway start --listen-addr 127.0.0.1:{port}", f"https://127.0.0.1:{port}"
    gateway = page.talk(f"{start_gateway} --endpoints {source.client_url}")
    other, replicator = (page.talk(block("Creating a standby", 2, STANDBY=one)) for one in (second, first))
    operator.put(gateway_url, "replicated")
    for standby in (first, second):
        operator.wait_copied(standby, "replicated")
    assert "phase: following\novertaken: no" in page.run(block("Monitoring"))

    operator.set_switch('until [ -s pid ]; do sleep 0.1; done; kill -9 "$(cat pid)"')
    killed = page.talk(block("Promoting"))
    (page.folder / "pid").write_text(str(killed.pid))
    assert killed.wait(120) == -9
    with pytest.raises(EtcdError, match="corrupt"):
        operator.put(gateway_url, "fenced")
    assert "The fence was lifted" in page.run(block("Promoting", 1))
    operator.put(gateway_url, "unfenced")

    operator.set_switch(f"kill {gateway.pid}")  # the test restarts it, as a service manager would
    page.run(block("Promoting"))
    gateway.wait(60)
    assert replicator.wait(60) == 0
    page.talk(f"{start_gateway} --endpoints {first.client_url}")
    operator.put(gateway_url, "migrated")
    with (
        operator.connect(gateway_url, "app") as app,
        pytest.raises(PermissionDenied),
    ):
        app.put("outside", "v")

    operator.wait_overtaken(second, expected=True)
    stop(other)
    other = page.talk(block("Several standbys", OTHER=second))
    page.run(block("Failing back"))
    replicator = page.talk(block("Failing back", 1))
    for standby in (source, second):
        operator.wait_copied(standby, "migrated")
    stop(other)
    operator.set_switch("true")
    page.run(block("Failing back", 2))
    assert replicator.wait(60) == 0


def lose_the_source_and_discard_it(operator: Operator, source: Server, standby: Server) -> None:
    page, block = operator.page, operator.block
    replicator = page.talk(block("Several standbys", OTHER=standby, STANDBY=source))
    operator.put(source.client_url, "failed back")
    operator.wait_copied(standby, "failed back")
    operator.wait_overtaken(standby, expected=False)
    stop(replicator)
    operator.put(source.client_url, "lost")
    source.stop()
    assert "may be lost" in page.run(block("If the source is lost", SOURCE=source, STANDBY=standby))
    operator.put(standby.client_url, "forced")
    with running(source):
        assert "data was replaced" in page.run(block("When replication stops", SOURCE=standby, STANDBY=source))
        operator.wait_copied(source, "forced")
