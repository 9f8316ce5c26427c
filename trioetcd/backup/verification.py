"""Checks every file of a continuous backup. These functions block."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from trioetcd.backup import restore
from trioetcd.backup.archive import Archive, BackupError, Generation, MissingFile, generation_name


class Verified(NamedTuple):
    """The newest intact generations, and the problems found in any generation."""

    newest: list[restore.Coverage]
    """Up to two generations, newest first. The second is needed while the first has only just started."""
    problems: list[str]


def verify(archive: Archive, echo: Callable[[str], None]) -> Verified:
    """Check each generation, and pass a description of it to `echo`."""
    numbers, history = archive.numbers(), 0
    newest: list[restore.Coverage] = []
    problems: list[str] = []
    for number in range(numbers[0], numbers[-1] + 1) if numbers else ():
        name = generation_name(number)
        damage: BackupError | None
        try:
            if number not in numbers:
                raise MissingFile(f"{archive.store.locate(name)} is missing")
            generation = Generation(archive, number)
            if not generation.is_complete:
                echo(f"{name}: not restorable, because the upload of its snapshot has not finished")
                continue
            generation.check_snapshot()
        except BackupError as error:
            coverage, damage = None, error
        else:
            coverage = restore.inspect(generation)
            damage = coverage.damage
        if isinstance(damage, MissingFile) and archive.is_expiring(number):
            echo(f"{name}: expired")
            continue
        if damage is not None:
            problems.append(str(damage))
        if coverage is None:
            echo(f"{name}: {damage}")
            continue
        if history not in (0, generation.manifest.history):
            echo("gap: the backup restarted from a new snapshot")
        history = generation.manifest.history
        echo(str(coverage))
        keys, revision = coverage.largest_deletion
        if keys > 1:
            echo(f"  largest deletion: {keys} keys at revision {revision}")
        if damage is None:
            newest = [coverage, *newest[:1]]
    if not newest and not problems:
        problems.append(f"{archive.store.locate()} contains no backup")
    return Verified(newest, problems)
