"""`backup list` and `backup log`."""

import json
import os
from base64 import b64encode
from math import inf
from typing import Any

import click

from trioetcd.cli.backup.reading import Console, location_argument, parse_time, reads_backup
from trioetcd.cli.ctl.arguments import OneOf, command
from trioetcd.cli.ctl.key_reports import only_one_key
from trioetcd.cli.leading import LeadingOption
from trioetcd.cli.replication.runtime import real_runtime
from trioetcd.tools.backup.archive import BackupError, WrongKey, format_time, generation_name
from trioetcd.tools.backup.changelog import ChangelogEntry, Query, read_log
from trioetcd.tools.backup.continuity import breaks
from trioetcd.tools.backup.generation import Archive, Generation
from trioetcd.tools.backup.selection import describe_kept
from trioetcd.tools.backup.survey import Survey
from trioetcd.util.go_values import duration_seconds
from trioetcd.util.terminal import escape_line

_write_out_option = click.option(
    "-w",
    "--write-out",
    "global_write_out",  # the name under which the group passes on a flag that precedes the command
    cls=LeadingOption,
    default="simple",
    type=OneOf("unsupported output format {}", ("simple", "json")),
    show_default=True,
    help="Output format. JSON has one object per line.",
)


@command("list")
@location_argument
@_write_out_option
@reads_backup()
def list_generations(archive: Archive, console: Console, *, global_write_out: str) -> None:
    """List the restorable revisions and times.

    The contents of the files are not checked, and no private key is needed. With one, the command also shows the end
    of generations that 0.4.0 encrypted.
    """
    opened = dict(archive.open_each(archive.numbers()))
    kept = dict(archive.open_each(archive.kept_numbers()))
    if not opened and not kept:
        raise BackupError(f"{archive.store.locate()} contains no backup")
    gaps = {one.later.number: one for one in breaks(Survey.of(archive, opened.items()))}
    for number, found in (kept | opened).items():
        gap = gaps.get(number)
        status, problem = _status(archive, number, found)
        if global_write_out == "json":
            row = {
                "generation": number,
                "status": "kept" if number in kept and status == "restorable" else status,
                "problem": problem or None,
                "gap": gap and gap.link.name.lower(),
            }
            console.echo(json.dumps(row | (_ranges(found) if isinstance(found, Generation) else {})))
            continue
        if gap is not None:
            console.echo(f"gap: the backup restarted from a new snapshot; {gap.describe()}")
        if status == "restorable" and isinstance(found, Generation):
            console.echo(found.describe())
            if number in kept:
                console.echo(f"  {describe_kept(number)}")
        else:
            console.echo(f"{generation_name(number)}: {status}{problem and ': '}{problem}")


def _status(archive: Archive, number: int, found: Generation | BackupError) -> tuple[str, str]:
    if archive.is_half_deleted(number, found):
        return "expired", ""
    try:
        if isinstance(found, BackupError):
            raise found
        if not found.is_complete:
            return "incomplete", "the upload of its snapshot has not finished"
        found.check_names()
        if found.end.problem is not None and not isinstance(found.end.problem, WrongKey):
            raise found.end.problem
    except BackupError as error:
        return ("expired", "") if archive.has_expired(number, error) else ("damaged", str(error))
    return "restorable", ""


def _ranges(generation: Generation) -> dict[str, Any]:
    return {
        "encrypted": generation.manifest.is_encrypted,
        "first_revision": generation.manifest.position.revision,
        "last_revision": generation.end.revision if generation.is_end_known else None,
        "first_time": format_time(generation.manifest.created_ms),
        "last_time": format_time(generation.last_ms) if generation.is_end_known else None,
    }


def _time_or_age(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    if text is None or "-" in text or ":" in text:
        return parse_time(context, parameter, text)
    try:
        return real_runtime().now_ms() - round(1000 * duration_seconds(text))
    except ValueError as error:
        raise click.BadParameter("expected a time such as 2027-01-31T23:59:00Z, or an age such as 90m") from error


@command()
@location_argument
@click.argument("key", required=False)
@click.option("--prefix", is_flag=True, help="Show the keys that start with KEY.")
@click.option("--since", callback=_time_or_age, help="Start at this RFC 3339 time, or this long ago, such as 90m.")
@click.option("--until", callback=_time_or_age, help="End at this RFC 3339 time, or this long ago.")
@click.option("--deletions", is_flag=True, help="Show only deletions, except releases of locks taken in that time.")
@_write_out_option
@reads_backup()
def log(archive: Archive, console: Console, *, key: str | None, global_write_out: str, **options: Any) -> None:
    """Show when and at which revisions keys changed.

    Without KEY, the changes to all keys are shown.
    """
    query = Query(
        key=os.fsencode(key or ""),
        is_prefix=options["prefix"] or key is None,
        since_ms=options["since"] or 0,
        until_ms=inf if options["until"] is None else options["until"],
        is_deletions_only=options["deletions"],
    )
    if options["since"] is not None and query.since_ms > query.until_ms:
        raise click.UsageError("--since must not be later than --until")
    problems: list[BackupError] = []
    generation = 0
    for entry in read_log(archive, query, warn=console.warn, fail=problems.append):
        if generation != (generation := entry.generation) and global_write_out != "json":
            console.echo(f"{generation_name(generation)}:")
        console.echo(_as_json(entry) if global_write_out == "json" else _as_text(entry))
    if not (generation or problems or query.is_prefix):
        click.echo(only_one_key(query.key, "deletion" if query.is_deletions_only else "change"), err=True)
    if problems:
        raise BackupError("\n  ".join(["the log is incomplete:", *map(str, problems)]))


def _as_text(entry: ChangelogEntry) -> str:
    keys = [entry.first_key] if entry.keys == 1 else [entry.first_key, entry.last_key]
    names = " to ".join(escape_line(key.decode(errors="surrogateescape")) for key in keys)
    time = format_time(entry.time_ms) if entry.time_ms else "time unknown"
    count = f"{entry.keys} key" if entry.keys == 1 else f"{entry.keys} keys"
    return f"{entry.revision:>10}  {time:24}  {entry.operation:6}  {count:10}  {names}"


def _as_json(entry: ChangelogEntry) -> str:
    row: dict[str, object] = {
        "generation": entry.generation,
        "revision": entry.revision,
        "time": format_time(entry.time_ms) if entry.time_ms else None,
        "operation": entry.operation,
        "keys": entry.keys,
    }
    for name, key in (("first_key", entry.first_key), ("last_key", entry.last_key)):
        try:
            row[name] = key.decode()
        except UnicodeDecodeError:
            row[f"{name}_base64"] = b64encode(key).decode()
    return json.dumps(row)
