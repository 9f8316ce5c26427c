"""`backup restore` and `backup verify`."""

import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from io import BufferedIOBase
from pathlib import Path
from typing import Final

import click

from trioetcd.cli.backup.reading import Console, location_argument, parse_time, reads_backup
from trioetcd.cli.backup.stopping import scratch_directory
from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.file_argument import FileArgument
from trioetcd.cli.replication.runtime import PositiveDuration, real_runtime
from trioetcd.storage.engine import Engine
from trioetcd.tools.backup import restore as rebuilding
from trioetcd.tools.backup.archive import BackupError, format_time
from trioetcd.tools.backup.continuity import overlapping
from trioetcd.tools.backup.generation import Archive, Generation, Place
from trioetcd.tools.backup.selection import Point, Target, latest, with_chosen
from trioetcd.tools.backup.survey import Survey
from trioetcd.tools.backup.verification import Verification
from trioetcd.tools.output_file import is_stdout, output_file, require_new
from trioetcd.util import file_checks

_CLOCK_SKEW_SECONDS: Final = 60.0
_PROGRESS_RECORDS: Final = 1000

_generation_option = click.option(
    "--generation", type=click.IntRange(min=1), help="Use only the generation with this number."
)


def point_options(command: Callable[..., None]) -> Callable[..., None]:
    revision = click.option("--revision", type=click.IntRange(min=1), help="Restore this revision.")
    time = click.option("--time", "time_ms", callback=parse_time, help="Restore the state as of this RFC 3339 time.")
    return revision(time(_generation_option(command)))


def target_of(revision: int | None, time_ms: int | None) -> Target:
    if revision is not None and time_ms is not None:
        raise click.UsageError("--revision and --time cannot be combined")
    return Target(revision, time_ms)


@contextmanager
def scratch_engine(parent: Path | None) -> Iterator[Engine]:
    """Provide an empty database under `parent` or TMPDIR, and delete it afterward."""
    from trioetcd.storage.engine.leveldb import LevelEngine  # noqa: PLC0415 # loads the storage engine

    with (
        scratch_directory(parent) as directory,
        closing(LevelEngine.open(directory / "db", create=True, holds_files=False)) as engine,
    ):
        yield engine


@command()
@location_argument
@click.argument("file", type=FileArgument(dir_okay=False))
@point_options
@reads_backup(retry_timeout="30m")
def restore(
    archive: Archive, console: Console, *, file: Path, revision: int | None, time_ms: int | None, generation: int | None
) -> None:
    """Write a snapshot to FILE, for trioetcd or etcd.

    Without --revision or --time, the latest state in the backup is restored. The backup may have been lagging at
    --time, so the command also prints the time up to which it had every write. If the clock of the backup's host was
    set back past that time, use --revision.

    Up to 32 pieces are downloaded at once. If S3 fails, or stalls for 30 seconds, each request is retried from the last
    byte received. The commands list, log and verify retry for 2 minutes.
    """
    target = target_of(revision, time_ms)
    require_new(file)
    is_piped = is_stdout(file)
    scratch = None if is_piped or file_checks.exists(file) else file.parent  # a pipe has no usable directory
    with output_file(file) as output:  # once for all attempts, because a pipe's reader stops when it is closed

        def write(point: Point) -> tuple[Point, int]:
            return point, _write_snapshot(point, output, scratch=scratch)

        point, synced_ms = with_chosen(archive, target, write, number=generation, warn=console.warn)
    console.echo(f"Restored revision {point.revision} from {point.generation.name} to {file}.", err=is_piped)
    if revision is None:
        since = format_time(synced_ms) if synced_ms else "the generation's snapshot began"
        console.echo(f"It includes every write committed before {since}.", err=is_piped)


def _write_snapshot(point: Point, output: BufferedIOBase, *, scratch: Path | None, hash_at: Place | None = None) -> int:
    """Rebuild the database under `scratch` and export it. Return the last time at which it was known to be current."""
    from trioetcd.cli.files.etcd_files import write_snapshot  # noqa: PLC0415 # loads the storage engine

    def with_progress(pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        for count, pair in enumerate(pairs):
            if count % _PROGRESS_RECORDS == 0:
                point.generation.archive.progress(f"wrote {output.tell() // 10**6} MB of the restored snapshot")
            yield pair

    with scratch_engine(scratch) as engine:
        restored = rebuilding.restore(point, engine, hash_at=hash_at)
        write_snapshot(with_progress(engine.range(b"", None)), output)
    return restored.synced_ms


@command()
@location_argument
@click.option(
    "--max-age",
    type=PositiveDuration(),
    help="Fail unless the backup was complete this recently. Needs no private key.",
)
@click.option(
    "--restore", "rebuilds", is_flag=True, help="Also restore to TMPDIR, and compare with a hash from the source."
)
@_generation_option
@reads_backup()
def verify(
    archive: Archive, console: Console, *, max_age: float | None, rebuilds: bool, generation: int | None
) -> None:
    """Check every file, and list the restorable ranges.

    With --max-age and without --identity, encrypted files are not downloaded, and only have to exist. --restore also
    fails if a restore would need --generation.
    """
    now_ms = real_runtime().now_ms
    started_ms = now_ms()
    result = Verification(
        archive, console.echo, trusts_locked=max_age is not None and not rebuilds, keeps_newest=rebuilds
    ).run(generation)
    problems = result.problems
    if result.intact and max_age is not None:
        problems += _check_age([*result.intact], oldest_ms=started_ms - 1000 * max_age, now_ms=now_ms())
    if result.intact and rebuilds:
        try:
            _test_restore(result, console)
        except BackupError as error:
            problems.append(str(error))
    if problems:
        raise BackupError("\n".join(problems))


def _check_age(generations: list[Generation], *, oldest_ms: float, now_ms: int) -> Iterator[str]:
    newest = generations[-1]
    latest_ms = now_ms + 1000 * _CLOCK_SKEW_SECONDS
    ends_ms = [one.end.synced_ms for one in overlapping(generations)]
    if 0 < newest.end.synced_ms <= latest_ms:  # earlier generations keep the times of a clock that was since corrected
        ends_ms = [end_ms for end_ms in ends_ms if end_ms <= latest_ms]
    synced_ms = max(ends_ms)
    if not newest.is_end_known and not newest.manifest.has_summaries:
        yield f"{newest.name} was written by an earlier release, so checking its age needs --identity"
    elif not synced_ms:
        yield "the backup has not caught up with the source since its last snapshot"
    elif synced_ms < oldest_ms:
        yield f"the backup is stale: it was last complete at {format_time(synced_ms)}"
    elif synced_ms > latest_ms:
        yield f"the backup ends in the future, at {format_time(synced_ms)}: check both hosts' clocks"


def _test_restore(result: Verification, console: Console) -> None:
    """Restore what `backup restore` would. One that has only just started has no hash, so try its predecessor too."""
    first = latest(Survey([*result.intact], []), console.warn).generation
    others = [one for one in result.intact if one is not first][-1:]
    for generation in (first, *others):
        coverage = result.intact[generation]
        assert coverage is not None, "every generation was decrypted"
        with tempfile.TemporaryFile() as output:
            _write_snapshot(coverage.last, output, scratch=None, hash_at=coverage.last_hash)
        console.echo(f"Restored revision {coverage.last.revision} from {generation.name}.")
        if coverage.last_hash is not None:
            console.echo(f"The hash matches the source's at revision {coverage.hash_revision}.")
            return
    raise BackupError("the backup has no hash of the source to compare with; `backup run` records one when it starts")
