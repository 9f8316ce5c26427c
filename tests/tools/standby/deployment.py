"""Creates the real clusters that docs/STANDBY.md describes."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.certificates import Certificates
from tests.harness.servers import Server
from tests.manual.page import Page


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Page]:
    page = Page("STANDBY.md", tmp_path)
    page.environment["PATH"] = os.pathsep.join((str(tmp_path / ".venv" / "bin"), os.environ["PATH"]))
    yield page
    page.stop_all()


def urls(members: list[Server]) -> str:
    return ",".join(member.client_url for member in members)


def create_members(page: Page, block: str, members: list[Server], suffix: str) -> None:
    peers = {one.name: one.client_url.replace(str(one.client_port), str(one.peer_port)) for one in members}
    page.environment["CLUSTER"] = ",".join(f"{name}={url}" for name, url in peers.items())
    for member in members:
        page.environment.update(NAME=member.name, PEER_URL=peers[member.name])
        page.run(block)
        member.command = [*member.command, f"--data-dir={page.folder / member.name}.{suffix}"]


def create_standby(page: Page, source: list[Server], standby: list[Server]) -> subprocess.Popen[str]:
    """Create the data directories and return the replicator, which waits for the members to start."""
    page.environment.update(SOURCE=urls(source), STANDBY=urls(standby))
    save, init, follow = page.blocks("Creating a standby")
    page.run(save)
    create_members(page, init, standby, "trioetcd")
    return page.talk(follow)


def secure(page: Page, members: list[Server], user: str = "") -> Certificates:
    certificates = Certificates(page.folder, user=user)
    certificates.secure(members)
    page.environment.update({f"ETCDCTL_{name}": value for name, value in certificates.variables.items()})
    return certificates
