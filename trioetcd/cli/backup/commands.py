"""`trioetcd backup`: continuous backup and point-in-time restore."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from contextlib import closing
from datetime import datetime
from io import BufferedIOBase
from pathlib import Path
from typing import Any, Final

import click

from trioetcd.backup import restore as restoring
from trioetcd.backup import verification
from trioetcd.backup.archive import Archive, BackupError, format_time
from trioetcd.backup.job import Backup
from trioetcd.backup.recording import Schedule
from trioetcd.backup.stores import Cipher
from trioetcd.cli.ctl.command import Invocation, unbounded
from trioetcd.cli.ctl.output.terminal import escape_text
from trioetcd.cli.ctl.settings import CtlGroup
from trioetcd.cli.output_file import output_file
from trioetcd.cli.replication.monitoring import metrics_option, serving_status
from trioetcd.cli.replication.runtime import PositiveDuration, explained_failures, real_runtime, until_signal
from trioetcd.cli.stores import identity_option, is_url, open_store, recipient_option
from trioetcd.config import Url
from trioetcd.metrics.families import Row

METRICS: Final = (
    Row(
        "trioetcd_backup_lag_seconds",
        "Time since the backup was last known to have every revision of the source.",
        lambda s: s.lag_seconds,
    ),
    Row("trioetcd_backup_revision", "The last restorable revision.", lambda s: s.revision),
    Row("trioetcd_backup_snapshot_age_seconds", "Age of the newest snapshot.", lambda s: s.snapshot_age_seconds),
    Row(
        "trioetcd_backup_snapshot_failed",
        "1 if the last attempt at a snapshot failed.",
        lambda s: s.has_snapshot_failed,
    ),
    Row("trioetcd_backup_source_fenced", "1 if the source has a CORRUPT alarm.", lambda s: s.is_fenced),
    Row("trioetcd_backup_write_failures_total", "Failed writes and deletions.", lambda s: s.write_failures),
    Row("trioetcd_backup_gaps_total", "Generations that could not continue the previous one.", lambda s: s.gaps),
)
_UPLOAD_SECONDS: Final = 10.0
_CLOCK_SKEW_SECONDS: Final = 60.0

_location = click.argument("location", metavar="DESTINATION")


@click.group(cls=CtlGroup)
def backup() -> None:
    """Back up continuously, and restore to any revision or time. DESTINATION is a directory or an s3:// URL."""


@backup.command()
@_location
@click.option(
    "--snapshot-interval", type=PositiveDuration(), default="6h", show_default=True, help="Time between snapshots."
)
@click.option(
    "--retention", type=PositiveDuration(), default="168h", show_default=True, help="How much history to keep."
)
@click.option(
    "--upload-interval",
    type=PositiveDuration(),
    help="Time between writes of changes.  [default: 10s with S3 or --recipient, otherwise none]",
)
@click.option(
    "--hash-interval",
    type=PositiveDuration(),
    default="1h",
    show_default=True,
    help="Time between the hashes of the source that `verify --restore` compares with.",
)
@recipient_option
@metrics_option
@unbounded
async def run(
    call: Invocation, location: str, *, encrypt: Cipher | None, metrics_urls: Sequence[Url], **options: Any
) -> None:
    """Write snapshots and changes to DESTINATION until interrupted."""
    runtime = real_runtime()
    schedule = Schedule(
        snapshot_seconds=options["snapshot_interval"],
        retention_seconds=options["retention"],
        upload_seconds=options["upload_interval"] or (_UPLOAD_SECONDS if encrypt or is_url(location) else 0),
        hash_seconds=options["hash_interval"],
    )
    with explained_failures():
        job = Backup(
            source=call.client, store=open_store(location), schedule=schedule, runtime=runtime, encrypt=encrypt
        )
        async with (
            until_signal(runtime),
            serving_status(metrics_urls, status=job.status, rows=METRICS, log=runtime.log),
        ):
            await job.run()


@backup.command()
@_location
@click.option("--max-age", type=PositiveDuration(), help="Fail unless the backup was complete this recently.")
@click.option(
    "--restore", "rebuilds", is_flag=True, help="Also restore to TMPDIR, and compare with a hash from the source."
)
@identity_option
@explained_failures()
def verify(location: str, *, max_age: float | None, rebuilds: bool, decrypt: Cipher | None) -> None:
    """Check every file, and list the restorable ranges."""
    now_ms = real_runtime().now_ms
    started_ms = now_ms()
    newest, problems = verification.verify(
        Archive(open_store(location), decrypt), lambda line: click.echo(escape_text(line))
    )
    if newest and max_age is not None:
        synced_ms = newest[0].synced_ms or newest[-1].synced_ms
        if not synced_ms:
            problems.append("the backup has not caught up with the source since its last snapshot")
        elif started_ms - synced_ms > 1000 * max_age:
            problems.append(f"the backup is stale: it was last complete at {format_time(synced_ms)}")
        elif synced_ms - now_ms() > 1000 * _CLOCK_SKEW_SECONDS:
            problems.append(f"the backup ends in the future, at {format_time(synced_ms)}: check both hosts' clocks")
    if newest and rebuilds:
        try:
            _test_restore(newest)
        except BackupError as error:
            problems.append(str(error))
    if problems:
        raise BackupError("\n".join(problems))


def _test_restore(newest: list[restoring.Coverage]) -> None:
    for coverage in newest:
        with tempfile.TemporaryFile() as output:
            _write_snapshot(coverage.last, output, scratch=None, hash_at=coverage.last_hash)
        click.echo(f"Restored revision {coverage.last.revision} from {coverage.last.generation.name}.")
        if coverage.last_hash is not None:
            click.echo(f"The hash matches the source's at revision {coverage.last_hash.revision}.")
            return
    raise BackupError("the backup has no hash of the source to compare with; `backup run` records one when it starts")


def _write_snapshot(
    point: restoring.Point, output: BufferedIOBase, *, scratch: Path | None, hash_at: restoring.Point | None = None
) -> int:
    """Rebuild the database under `scratch` and export it. Return the last time at which it was known to be current."""
    from trioetcd.cli.files.etcd_files import write_snapshot  # noqa: PLC0415 # loads the storage engine
    from trioetcd.storage.engine.leveldb import LevelEngine  # noqa: PLC0415

    with (
        tempfile.TemporaryDirectory(dir=scratch, prefix="trioetcd-restore-") as directory,
        closing(LevelEngine.open(Path(directory, "db"), create=True)) as engine,
    ):
        restored = restoring.restore(point, engine, hash_at=hash_at)
        write_snapshot(engine.range(b"", None), output)
    return restored.synced_ms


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
@_location
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--revision", type=click.IntRange(min=1), help="Restore this revision.")
@click.option("--time", "time_ms", callback=_milliseconds, help="Restore the state as of this RFC 3339 time.")
@click.option("--generation", type=click.IntRange(min=1), help="Use only the generation with this number.")
@identity_option
@explained_failures()
def restore(
    location: str,
    file: Path,
    *,
    revision: int | None,
    time_ms: int | None,
    generation: int | None,
    decrypt: Cipher | None,
) -> None:
    """Write a snapshot to FILE that trioetcd or etcd can restore.

    Without --revision or --time, the latest state in the backup is restored.
    """
    if revision is not None and time_ms is not None:
        raise click.UsageError("--revision and --time cannot be combined")
    if file.exists():
        raise FileExistsError(f"{file} already exists")
    archive = Archive(open_store(location), decrypt)
    point = restoring.choose(archive, restoring.Target(revision, time_ms), number=generation)
    with output_file(file) as output:
        synced_ms = _write_snapshot(point, output, scratch=file.parent)
    click.echo(f"Restored revision {point.revision} from {point.generation.name} to {file}.")
    if revision is None:
        since = format_time(synced_ms) if synced_ms else "the generation's snapshot began"
        click.echo(f"It includes every write committed before {since}.")
