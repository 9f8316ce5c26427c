"""The `trioetcd backup` group, and `backup run`."""

from collections.abc import Sequence
from typing import Any, Final

import click

from trioetcd.cli.backup.browsing import list_generations, log
from trioetcd.cli.backup.prefix import restore_prefix
from trioetcd.cli.backup.reading import location_argument
from trioetcd.cli.backup.restoring import restore, verify
from trioetcd.cli.backup.stopping import Threads
from trioetcd.cli.ctl.command import Invocation, unbounded
from trioetcd.cli.ctl.settings import CtlGroup
from trioetcd.cli.metrics_option import metrics_option
from trioetcd.cli.replication.runtime import PositiveDuration, explained_failures, real_runtime, until_signal
from trioetcd.cli.status_server import serving_status
from trioetcd.cli.stores import is_url, open_store, recipient_option
from trioetcd.config import Url
from trioetcd.metrics.families import Row
from trioetcd.tools.backup.job import Backup
from trioetcd.tools.backup.recording import Schedule
from trioetcd.tools.backup.stores import Cipher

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


@click.group(cls=CtlGroup)
def backup() -> None:
    """Back up continuously, and restore to any revision or time. DESTINATION is a directory or an s3:// URL."""


@backup.command()
@location_argument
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
    """Write snapshots and changes until interrupted.

    On S3, this command needs s3:ListBucket, s3:GetObject, s3:PutObject, s3:DeleteObject and s3:AbortMultipartUpload.
    The other commands need only the first two. If the policy restricts names, allow generation-*, expiring-*, kept-*
    and write-test* in DESTINATION. Set SSL_CERT_FILE for a private CA, and
    AWS_REQUEST_CHECKSUM_CALCULATION=when_required if the server rejects the checksums that Object Lock needs.

    If two backups use one destination, one of them exits. Each start lists all files, which takes about 400 MB of
    memory for 90 days of uploads. A longer --upload-interval writes fewer files.

    After SIGTERM or SIGINT, the backup has five seconds to save its last changes. While the destination is down, it
    buffers 64 MiB of changes, and later reads the rest from the source's key history.

    If a file of the current generation is lost, it takes a new snapshot. If that is unreadable too, it waits a minute
    before the next attempt, and doubles the wait each time, up to the snapshot interval. If a bucket refuses a
    deletion, it logs a warning and retries after the next snapshot.

    An upload that has not finished after 30 seconds is repeated. Uploads above 7 MB get up to 2 minutes, and more once
    the link has proved slow.
    """
    call.lift_timeout()
    threads = Threads()
    runtime = real_runtime()._replace(run_blocking=threads.run)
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
            await threads.supervise(job.run)


for _command in (list_generations, log, verify, restore, restore_prefix):
    backup.add_command(_command)
