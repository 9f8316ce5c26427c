"""Implements `trioetcd utl defrag` and `migrate`."""

import re
import shlex
from functools import partial
from pathlib import Path
from typing import Final

import click

from trioetcd.api.errors import ApiError
from trioetcd.cli.ctl.arguments import Unreadable
from trioetcd.cli.ctl.exits import Exit
from trioetcd.cli.files.errors import explained
from trioetcd.cli.files.stopped import stopped_member
from trioetcd.cli.files.waiting import when_free
from trioetcd.cli.process.interrupts import run_interruptibly
from trioetcd.config import LogConfig
from trioetcd.config.layout import Layout
from trioetcd.config.version import API_VERSION
from trioetcd.log import make_logger, open_sink
from trioetcd.node.space.offline import defragment_stopped
from trioetcd.startup.files.inspection import StoppedMember
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.storage.machine import StateMachine
from trioetcd.util.error_groups import sole_error
from trioetcd.util.fatal_signals import exit_on_signals

_MINOR: Final = re.compile(r"([0-9]{1,9})\.([0-9]{1,9})", re.ASCII)
_LOWEST: Final = (3, 5)


@explained()
def defragment(data_dir: Path, *, wait_seconds: float) -> None:
    """Reclaim the disk space of compacted history."""
    log = make_logger(LogConfig(), sink=open_sink(LogConfig().outputs))
    layout = Layout(data_dir)
    folder = LevelEngineFolder(directory=layout.member, filesystem=OsFileSystem(), log=log)
    member = StoppedMember(data_dir=data_dir, wal_dir=None, filesystem=OsFileSystem(), log=log)  # locks exclusively
    with when_free(member.held, wait_seconds):
        engine = folder.open(create=False)
        try:
            machine = StateMachine.open(engine=engine)
            run_interruptibly(partial(defragment_stopped, machine, layout.database, log.bind(data_dir=str(data_dir))))
        except BaseExceptionGroup as group:
            error = sole_error(group)
            raise click.ClickException(str(error.__cause__)) if isinstance(error, ApiError) else error from None
        finally:
            engine.close()


@explained()
@exit_on_signals()
def migrate(data_dir: Path, *, target: str, wait_seconds: float) -> None:
    """Check the target version. No files change, because the storage format does not depend on the etcd version."""
    wanted = _minor(target)
    member = stopped_member(data_dir)
    with when_free(member.held, wait_seconds), member.open_state() as machine:
        version = machine.members.cluster_version
    if wanted > _minor(API_VERSION):
        raise click.ClickException(f'cannot create migration plan: version "{target}.0" is not supported')
    if version is not None and wanted < _minor(version.rpartition(".")[0]):
        raise click.ClickException(
            f"the cluster of {data_dir} is at version {version} and cannot be downgraded in place. For etcd {target}: "
            f"`trioetcd utl export {shlex.quote(str(data_dir))} etcd.snap`, then "
            "`etcdutl snapshot restore etcd.snap` of that version"
        )
    click.echo(f"nothing to migrate: {data_dir} can be used unchanged", err=True)


def _minor(version: str) -> tuple[int, int]:
    found = _MINOR.fullmatch(version)
    if found is None:
        raise Unreadable(f'wrong target version format, expected "X.Y", got "{version}"', Exit.BAD_ARGUMENTS)
    minor = int(found[1]), int(found[2])
    if minor < _LOWEST:
        raise Unreadable(f'target version "{version}" not supported. Minimal "3.5"', Exit.BAD_ARGUMENTS)
    return minor
