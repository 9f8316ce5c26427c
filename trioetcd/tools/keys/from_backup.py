"""Reads the keys under one prefix from a restored backup, and compares them with the cluster.

The cluster keeps serving, so each key is written only if it is still as the plan found it. Nothing is deleted.
An interrupted run can therefore be repeated, and its plan is the remainder.
"""

from collections import Counter
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from dataclasses import dataclass, field
from enum import Enum
from io import BufferedIOBase
from typing import Final

from trioetcd.api import messages as m
from trioetcd.client import Client, prefix_end
from trioetcd.client.recipes.layouts import parse_lock_key
from trioetcd.storage.machine import StateMachine
from trioetcd.tools.batches import granted_ttls
from trioetcd.tools.keys.jobs import CopiedJobs, Signs
from trioetcd.tools.keys.lines import KeyLine, LeaseLine, line_text, read_lines
from trioetcd.tools.keys.rules import WRITES, Outcome, Rules
from trioetcd.tools.keys.selection import Selection
from trioetcd.tools.keys.writer import Report, Writer

_PAGE_KEYS: Final = 100


class SavedKeys:
    """The keys under a prefix, in order. They are kept in `file`, so that the restored database can be deleted."""

    def __init__(
        self, machine: StateMachine, prefix: bytes, file: BufferedIOBase, rules: Rules, excluded: tuple[bytes, ...] = ()
    ) -> None:
        """This blocks, and lets `rules` survey the keys."""
        self.prefix, self.rules, self._file = prefix, rules, file
        self.selection, self.jobs = Selection((prefix,), excluded), CopiedJobs()
        self.count = 0
        request = m.RangeRequest(key=prefix or b"\0", range_end=prefix_end(prefix), limit=_PAGE_KEYS)
        while pairs := [*machine.store.range(request).kvs]:
            for pair in pairs:
                lease = machine.leases.find(pair.lease)  # etcd keeps a key whose lease record was lost
                if lease is not None and pair.lease not in rules.ttls:
                    has_lock = any(
                        parse_lock_key(key, b"", pair.lease) for key in lease.keys if not key.startswith(prefix)
                    )
                    rules.survey(LeaseLine(pair.lease, lease.ttl_seconds, has_lock))
                rules.survey(line := KeyLine(pair.key, pair.value, 0 if lease is None else pair.lease))
                if pair.key in self.selection:
                    self.jobs.survey(line)
                    file.write(f"{line_text(line)}\n".encode())
                    self.count += 1
            request.key = pairs[-1].key + b"\0"
        file.flush()

    def __iter__(self) -> Iterator[KeyLine]:
        self._file.seek(0)
        return (line for line in read_lines(map(bytes.decode, self._file)) if isinstance(line, KeyLine))


class KeyState(Enum):
    """How a key in the cluster compares with the backup. Values and leases are compared."""

    MISSING = "missing"
    DIFFERENT = "different"
    EQUAL = "equal"
    ADDED = "added"
    """The backup lacks the key."""


@dataclass
class Plan:
    saved: SavedKeys
    counts: Counter[KeyState | Outcome] = field(default_factory=Counter)
    """A key to write counts with its state and its outcome, and one that the rules omit only with its outcome."""
    writes: dict[bytes, int] = field(default_factory=dict)
    """The keys to write, and their modification revisions in the cluster, which are 0 for missing keys."""
    busy_folders: Counter[bytes] = field(default_factory=Counter)
    """Counts the keys to create that may be finished jobs."""

    async def carry_out(self, client: Client, report: Report) -> None:
        writer = Writer(client, self.saved.rules, report, self.writes.__getitem__)
        await writer.write(line for line in self.saved if line.key in self.writes)


async def make_plan(
    client: Client, saved: SavedKeys, *, overwrites: bool, show: Callable[[KeyState | Outcome, bytes], None]
) -> Plan:
    """Compare the cluster with `saved`, and pass each key of either to `show`."""
    plan, live = Plan(saved), await granted_ttls(client, saved.rules.ttls)
    signs, created = Signs(saved.selection), list[bytes]()
    async with aclosing(_side_by_side(client, saved)) as pairs:
        async for old, current in pairs:
            state: KeyState | Outcome = KeyState.MISSING
            if old is None:
                state = KeyState.ADDED
                (signs.note_changed if current.lease else signs.note_added)(current.key)
            elif current.mod_revision:
                state = (
                    KeyState.EQUAL if (old.value, old.lease) == (current.value, current.lease) else KeyState.DIFFERENT
                )
            if old is not None and (state is KeyState.MISSING or (state is KeyState.DIFFERENT and overwrites)):
                if (outcome := saved.rules.decide(old, has_ended=old.lease not in live)) in WRITES:
                    plan.writes[old.key] = current.mod_revision
                    plan.counts[outcome] += 1
                    created += [old.key] if state is KeyState.MISSING and not old.lease else []
                else:
                    state = outcome
            plan.counts[state] += 1
            show(state, current.key)
    await saved.jobs.compare(client, signs, is_repair=True)
    plan.busy_folders = signs.busy_folders(created)
    return plan


async def _side_by_side(client: Client, saved: SavedKeys) -> AsyncGenerator[tuple[KeyLine | None, m.KeyValue]]:
    remaining = iter(saved)
    old = next(remaining, None)
    async for current in client.scan(saved.prefix, prefix=True):
        if current.key not in saved.selection:
            continue
        while old is not None and old.key < current.key:
            yield old, m.KeyValue(key=old.key)
            old = next(remaining, None)
        if old is not None and old.key == current.key:
            yield old, current
            old = next(remaining, None)
        else:
            yield None, current
    while old is not None:
        yield old, m.KeyValue(key=old.key)
        old = next(remaining, None)
