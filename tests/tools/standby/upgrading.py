"""A source and a standby whose data can be frozen, and the steps that writing and opening that data share."""

import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.compatibility.frozen.archive import thaw
from tests.compatibility.frozen.members import portable, variables
from tests.harness.releases import earlier_command
from tests.harness.servers import Server
from tests.manual.page import Page
from tests.tools.standby.deployment import urls
from trioetcd.api import messages as m
from trioetcd.api.standby import Action, StandbyRequest, StandbyResponse
from trioetcd.client import blocking

FOREIGN_FENCE = m.AlarmRequest(m.AlarmAction.ACTIVATE, 99, m.AlarmType.CORRUPT)
_FULL_DISK = """
import errno
from trioetcd.storage.engine.transfer import EngineReceiver
def fail(*_): raise OSError(errno.ENOSPC, "No space left on device")
EngineReceiver.feed = fail
"""


def clusters(page: Page, source_kind: str, count: int, clock_offset_seconds: float = 0) -> tuple[Server, list[Server]]:
    """Return a source and the members of a standby, and give the page their endpoints and their clock."""
    (source,) = portable(page.folder / "source", kind=source_kind, clock_offset_seconds=clock_offset_seconds)
    standby = portable(page.folder / "standby", count=count, first_port=11, clock_offset_seconds=clock_offset_seconds)
    for member in standby:
        member.command = [*member.command, f"--data-dir={data_of(page, member)}"]
    page.environment.update(variables(clock_offset_seconds), SOURCE=source.client_url, STANDBY=urls(standby))
    return source, standby


def thawed_clusters(page: Page, release: str, name: str) -> tuple[Server, list[Server], dict]:
    """Also return the values that the data set must contain."""
    expected, offset = thaw(release, name, page.folder)
    return *clusters(page, expected["source"], expected["members"], offset), expected


def data_of(page: Page, member: Server) -> Path:
    return page.folder / f"{member.name}.trioetcd"


def use_release(page: Page, command: list[str]) -> None:
    (page.folder / ".venv/bin/trioetcd").write_text(f'#!/bin/sh\nexec {shlex.join(command[:-1])} "$@"\n')


def with_full_disk(tree: Path) -> list[str]:
    """Return a command for a member that cannot write a second database."""
    python, flag, script, serve = earlier_command(tree)
    setup, run = script.rsplit("; ", 1)
    return [python, flag, f"{setup}{_FULL_DISK}{run}", serve]


@contextmanager
def serving(source: Server) -> Iterator[blocking.Client]:
    """Run a source, and yield its client. Unlike `running`, accept a fence, which fails the health check."""
    source.spawn()
    try:
        with blocking.connect([source.client_url], retry_seconds=60, timeout=60) as client:
            client.get("k")
            yield client
    finally:
        source.stop()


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


def leave_fence(page: Page) -> None:
    """Kill a promotion after it has fenced the source."""
    promote, _ = page.blocks("Promoting")
    assert page.talk(promote.replace("./switch-clients", "'kill -9 $PPID'")).wait(120) == -9
