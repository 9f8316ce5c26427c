"""`trioetcd backup`: continuous backup and point-in-time restore."""

from __future__ import annotations

import tempfile
from contextlib import closing
from datetime import datetime
from pathlib import Path

import click

from trioetcd.cli.ctl.command import Invocation, unbounded
from trioetcd.cli.ctl.settings import CtlGroup
from trioetcd.cli.output_file import output_file
from trioetcd.cli.replication.runtime import PositiveDuration, explained_failures, real_runtime, until_signal
from trioetcd.standby import restore as restoring
from trioetcd.standby.archive import BackupError, format_time, number_of
from trioetcd.standby.backup import Backup

_directory = click.argument("directory", type=click.Path(path_type=Path, file_okay=False))


@click.group(cls=CtlGroup)
def backup() -> None:
    """Back up continuously, and restore to any revision or time."""


@backup.command()
@_directory
@click.option(
    "--snapshot-interval", type=PositiveDuration(), default="6h", show_default=True, help="Time between snapshots."
)
@click.option(
    "--retention", type=PositiveDuration(), default="168h", show_default=True, help="How much history to keep."
)
@unbounded
async def run(call: Invocation, directory: Path, snapshot_interval: float, retention: float) -> None:
    """Write snapshots and changes to DIRECTORY until interrupted."""
    runtime = real_runtime()
    with explained_failures():
        async with until_signal(runtime):
            await Backup(
                source=call.client,
                directory=directory,
                snapshot_seconds=snapshot_interval,
                retention_seconds=retention,
                runtime=runtime,
            ).run()


@backup.command()
@_directory
@explained_failures()
def verify(directory: Path) -> None:
    """Check every file, and list the restorable ranges."""
    paths = restoring.list_generations(directory)
    problems = [f"{directory / name} is missing" for name in restoring.missing_generations(paths)]
    history = 0
    for coverage in map(restoring.inspect, paths):
        if history and coverage.history and history != coverage.history:
            click.echo("gap: the backup restarted from a new snapshot")
        history = coverage.history
        click.echo(str(coverage))
        keys, revision = coverage.largest_deletion
        if keys > 1:
            click.echo(f"  largest deletion: {keys} keys at revision {revision}")
        if coverage.damage:
            problems.append(coverage.damage)
    if problems:
        raise BackupError("\n".join(problems))


def _milliseconds(_: click.Context, __: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    try:
        moment = datetime.fromisoformat(text)
    except ValueError as error:
        raise click.BadParameter("expected a time such as 2027-01-31T23:59:00Z") from error
    if moment.tzinfo is None:
        raise click.BadParameter("add the time zone, such as Z or +01:00")
    return round(moment.timestamp() * 1e6) // 1000


@backup.command()
@_directory
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--revision", type=click.IntRange(min=1), help="Restore this revision.")
@click.option("--time", "time_ms", callback=_milliseconds, help="Restore the state as of this RFC 3339 time.")
@click.option("--generation", type=click.IntRange(min=1), help="Use only the generation with this number.")
@explained_failures()
def restore(directory: Path, file: Path, revision: int | None, time_ms: int | None, generation: int | None) -> None:
    """Write a snapshot to FILE that trioetcd or etcd can restore.

    Without --revision or --time, the latest state in the backup is restored.
    """
    from trioetcd.cli.files.etcd_files import write_snapshot  # noqa: PLC0415 # loads the storage engine
    from trioetcd.storage.engine.leveldb import LevelEngine  # noqa: PLC0415

    if revision is not None and time_ms is not None:
        raise click.UsageError("--revision and --time cannot be combined")
    if file.exists():
        raise FileExistsError(f"{file} already exists")
    paths = [path for path in restoring.list_generations(directory) if generation in (None, number_of(path))]
    if not paths:
        raise BackupError(f"{directory} has no generation {generation}")
    target = restoring.Target(revision, time_ms)
    path = restoring.choose(paths, target)
    with (
        tempfile.TemporaryDirectory(dir=file.parent, prefix=f"{file.name}.") as scratch,
        closing(LevelEngine.open(Path(scratch, "db"), create=True)) as engine,
        output_file(file) as output,
    ):
        machine, synced_ms = restoring.restore(path, target, engine)
        write_snapshot(engine.range(b"", None), output)
    click.echo(f"Restored revision {machine.store.revision} from {path.name} to {file}.")
    if revision is None:
        since = format_time(synced_ms) if synced_ms else "the generation's snapshot began"
        click.echo(f"It includes every write committed before {since}.")
