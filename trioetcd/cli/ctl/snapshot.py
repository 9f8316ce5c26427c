"""The `snapshot save` command."""

import hashlib
import posixpath
import re
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from datetime import UTC, datetime
from functools import partial
from io import BufferedIOBase
from math import inf
from pathlib import Path
from random import Random
from typing import Final

import click
import trio

from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Invocation, timeout_reason, unbounded
from trioetcd.cli.ctl.exits import Exit, Refusal, bad_arguments
from trioetcd.cli.ctl.progress import StatusLine
from trioetcd.cli.ctl.settings import Duration
from trioetcd.cli.file_argument import file_path
from trioetcd.cli.metrics_option import metrics_option
from trioetcd.cli.stores import is_url, open_store, recipient_option
from trioetcd.client import Client, EtcdError
from trioetcd.client.transport.failures import Meaning, persist, with_meaning
from trioetcd.config import Url
from trioetcd.tools.backup.stores import Cipher, Store
from trioetcd.tools.backup.stores.directory import Directory
from trioetcd.tools.output_file import is_stdout, output_file
from trioetcd.util.terminal import escape_line, escape_text

_DIGEST_BYTES: Final = 32


class ScheduleStatus:
    """The outcome of `--every` so far."""

    def __init__(self, *, every_seconds: float) -> None:
        self._every_seconds = every_seconds
        self._started_at, self._saved_at = trio.current_time(), -inf
        self.error = ""

    def note_success(self) -> None:
        self._saved_at, self.error = trio.current_time(), ""

    @property
    def age_seconds(self) -> float:
        return trio.current_time() - self._saved_at

    @property
    def problem(self) -> str:
        """An attempt has no time limit by default, so one that hangs never fails. /health needs no login."""
        if self.error:
            return "the last attempt failed; the command's output has the reason"
        is_overdue = trio.current_time() - max(self._started_at, self._saved_at) > 2 * self._every_seconds
        return "no snapshot has been saved for two intervals" if is_overdue else ""


@command(needs="snapshot save expects one argument <filename>")
@click.argument("file", type=click.Path(dir_okay=False))
@click.option("--every", type=Duration(), help="Save a snapshot at this interval until interrupted.")
@click.option("--keep", type=click.IntRange(min=1), default=None, help="Number of snapshots to keep with --every.")
@recipient_option
@metrics_option
@unbounded
async def save(
    call: Invocation,
    file: str,
    *,
    every: float | None,
    keep: int | None,
    encrypt: Cipher | None,
    metrics_urls: Sequence[Url],
) -> None:
    """Save a snapshot of a member to FILE.

    FILE may be an s3:// URL, or - for standard output. It is written atomically, and a local file is readable only by
    its owner. The member needs a quorum only for a login with a password.

    With --every, a UTC timestamp is added to each name: backup.snap becomes backup-20270131T235900Z.snap. A failed
    snapshot is reported, and the schedule continues. Without a quorum these fail, so that they cannot be outdated.
    A learner cannot check the quorum. It must be the only endpoint, and is skipped if it has no leader or has applied
    nothing new. --listen-metrics-urls reports the last success and any failure, for the backup's alerts.

    --keep counts the snapshot that was just saved and those with an earlier date. Snapshots that are dated in the
    future cause a warning, and are left alone.
    """
    if every is None and keep is not None:
        raise bad_arguments("--keep requires --every")
    if every is None and metrics_urls:
        raise bad_arguments("--listen-metrics-urls requires --every")
    if every is not None and file == "-":
        raise bad_arguments("--every needs a file name, not standard output")
    if every == 0:
        raise bad_arguments("--every must be longer than 0s")
    folder, name = posixpath.split(file) if is_url(file) else (str(file_path(file).parent), Path(file).name)
    if is_url(file) and not (name and is_url(folder)):
        raise bad_arguments("the URL must name an object, as in s3://BUCKET/backup.snap")
    with _refusing(file):
        store = open_store(folder)
    if every is None:
        with call.failing_as(code=Exit.INTERRUPTED):
            await _save(call, store, name, encrypt, partial(_warn_without_leader, call))
        return
    call.lift_timeout()
    stem, suffix, seconds = Path(name).stem, Path(name).suffix, call.settings.command_seconds or inf
    pattern = re.compile(re.escape(stem) + r"-\d{8}T\d{6}Z" + re.escape(suffix))
    saved_index, status = 0, ScheduleStatus(every_seconds=every)
    async with _reporting(metrics_urls, status):
        while True:
            started = trio.current_time()
            newest = f"{stem}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}{suffix}"
            try:
                with trio.move_on_after(seconds) as timeout, _refusing(file):
                    saved_index = await _save(
                        call, store, newest, encrypt, partial(_require_current, call, saved_index)
                    )
                if timeout.cancelled_caught:
                    raise Refusal(await timeout_reason(call.client, call.settings, seconds))
                status.note_success()
                if keep:
                    with _refusing(file):
                        await trio.to_thread.run_sync(_remove_old, store, pattern, newest, keep, abandon_on_cancel=True)
            except Refusal as error:
                status.error = str(error)
                click.echo(f"Error: {escape_text(status.error)}", err=True)
            await trio.sleep_until(started + every)


@asynccontextmanager
async def _reporting(urls: Sequence[Url], status: ScheduleStatus) -> AsyncIterator[None]:
    """The metrics have the names of the continuous backup's, so its alerts cover both."""
    async with AsyncExitStack() as stack:
        if urls:
            from trioetcd.cli.status_server import serving_status  # noqa: PLC0415 # loads the HTTP server
            from trioetcd.log import null_logger  # noqa: PLC0415 # likewise
            from trioetcd.metrics.families import Row  # noqa: PLC0415 # likewise

            rows = (
                Row("trioetcd_backup_snapshot_age_seconds", "Age of the newest snapshot.", lambda s: s.age_seconds),
                Row("trioetcd_backup_snapshot_failed", "1 after a failed or late attempt.", lambda s: bool(s.problem)),
            )
            with _refusing("--listen-metrics-urls"):
                serving = serving_status(urls, status=lambda: status, rows=rows, log=null_logger())
                await stack.enter_async_context(serving)
        yield


async def _warn_without_leader(call: Invocation) -> None:
    if not (await call.client.status()).leader:
        click.echo("Warning: the member has no leader, so it may lack the latest writes", err=True)


async def _require_current(call: Invocation, saved_index: int) -> int:
    """Raise an error if a snapshot may be outdated. Return the applied index at a learner, and otherwise 0.

    A learner serves no linearizable request, and etcd's never notices that its leader is gone. Only its progress shows
    that. Among several endpoints it is not used, because it may be older than the last snapshot of a voter.
    """
    if len(call.settings.endpoints) > 1 or not (status := await call.client.status()).isLearner:
        await call.client.member_list(linearizable=True)
        return 0
    if not status.leader or status.raftAppliedIndex == saved_index:
        raise Refusal("skipped a snapshot: the learner has received nothing new, so it may be cut off")
    return status.raftAppliedIndex


def _remove_old(store: Store, pattern: re.Pattern[str], newest: str, keep: int) -> None:
    """Keep `newest` and the snapshots before it, `keep` in all.

    A later date means that a clock was or is wrong. The age of such a snapshot is unknown, so it is left alone.
    """
    names = sorted(filter(pattern.fullmatch, store.list()))
    if later := [name for name in names if name > newest]:
        click.echo(f"Warning: --keep ignores snapshots dated in the future: {', '.join(later)}", err=True)
    for name in [name for name in names if name <= newest][:-keep]:
        store.delete(name)


@contextmanager
def _refusing(location: str) -> Iterator[None]:
    try:
        yield
    except EtcdError as error:
        raise Refusal(error.message, Exit.INTERRUPTED) from error
    except OSError as error:
        raise Refusal(f"{location}: {error.strerror or error}", Exit.INTERRUPTED) from error


async def _save[T](
    call: Invocation, store: Store, name: str, encrypt: Cipher | None, check: Callable[[], Awaitable[T]]
) -> T:
    """Save a snapshot of a member that has passed `check`, and return the result of that."""
    location = store.locate(name)
    with _refusing(location):
        is_piped = isinstance(store, Directory) and is_stdout(Path(location))
        async with _output(store, name) as output:
            if encrypt is None:
                checked, version = await _receive(call, output, check)
            else:
                with tempfile.TemporaryFile() as plaintext:
                    checked, version = await _receive(call, plaintext, check)
                    plaintext.seek(0)
                    await trio.to_thread.run_sync(encrypt, plaintext, output)
    click.echo(f"Snapshot saved at {location}", err=is_piped)
    if version:
        click.echo(f"Server version {escape_line(version)}", err=is_piped)
    return checked


@asynccontextmanager
async def _output(store: Store, name: str) -> AsyncIterator[BufferedIOBase]:
    if isinstance(store, Directory):  # the user's own directory, in which the name may be a link or a pipe
        with output_file(Path(store.locate(name)), streams=True) as file:
            yield file
    else:
        with store.staging() as file:
            yield file
            await trio.to_thread.run_sync(store.put, name, file, abandon_on_cancel=True)


async def _receive[T](call: Invocation, file: BufferedIOBase, check: Callable[[], Awaitable[T]]) -> tuple[T, str]:
    async def attempt() -> tuple[T, str]:  # each one may reach another member
        try:
            checked = await check()
        except EtcdError as error:  # the client has already retried it
            with_meaning(error, Meaning.FINAL)
            raise
        return checked, await _download(call.client, file)

    deadline = trio.current_time() + call.settings.short_command_seconds
    return await persist(attempt, Random(0), repeatable=True, deadline=deadline)  # noqa: S311 # only for jitter


async def _download(client: Client, file: BufferedIOBase) -> str:
    """Download and verify a snapshot, and return the version that the server reports."""
    digest, tail, size = hashlib.sha256(), b"", 0
    progress = StatusLine()
    output = trio.wrap_file(file)
    try:
        async with client.snapshot() as pieces:
            async for piece in pieces:
                await output.write(piece)
                size += len(piece)
                tail += piece
                digest.update(tail[:-_DIGEST_BYTES])
                tail = tail[-_DIGEST_BYTES:]
                progress.update(f"{size / 1e6:,.1f} of {(size + pieces.remaining_bytes) / 1e6:,.1f} MB")
    except EtcdError as error:
        if size:  # the output may be a pipe, which cannot start again
            with_meaning(error, Meaning.FINAL)
        raise
    progress.clear()
    if tail != digest.digest():
        raise Refusal("the snapshot is damaged: its SHA-256 does not match; nothing was saved", Exit.INTERRUPTED)
    return pieces.version
