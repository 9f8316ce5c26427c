"""Counts the time between a clean stop and the next start toward every TTL, by the wall clock.

This is only for a member that is its cluster's only one, and whose clients end with it. Anywhere else, a client may be
waiting to renew its lease, and must not lose it to the outage.

`member/lease-deadlines` holds a CRC-32 and then a `_Saved` in msgpack. It applies only to the term after the one that
wrote it, so nobody can have renewed a lease since. Any other run, including one that crashes or one of 1.6.0, uses up
that term, and its successor times the leases like any new leader.

A lease gets the lesser of its remaining time and the time until its deadline, so a clock that went back only delays
its expiry. A deadline never moves to an earlier date, so neither does correcting that clock expire the lease early.
"""

from __future__ import annotations

import zlib
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import trio

from trioetcd.node.consensus.applier import Applier
from trioetcd.node.consensus.driver import RaftDriver
from trioetcd.node.environment import Environment
from trioetcd.node.leases.expiry import append_expiries
from trioetcd.node.leases.lessor import Lessor
from trioetcd.node.leases.reuse import not_ending
from trioetcd.storage.disk.filesystem import replace_file
from trioetcd.storage.leases import Lease
from trioetcd.storage.machine import StateMachine

_CRC_BYTES: Final = 4
_REVOCATIONS_PER_ROUND: Final = 500


class _Timer(NamedTuple):
    lease_id: int
    left_seconds: float
    deadline: float
    """In Unix time."""


class _Saved(NamedTuple):
    term: int
    applied_index: int
    timers: list[_Timer]


class StoppedTime:
    """Does nothing unless `Environment.counts_stopped_time` is set."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        lessor: Lessor,
        applier: Applier,
        driver: RaftDriver,
        environment: Environment,
        path: Path,
    ) -> None:
        self._machine = machine
        self._lessor = lessor
        self._applier = applier
        self._driver = driver
        self._environment = environment
        self._path = path
        self._timers: dict[Lease, _Timer] = {}  # by identity, because IDs can be reused
        self._next_term = 0
        self._wall_offset = environment.wall_seconds() - trio.current_time()

    async def load(self) -> None:
        """Call this before any entry is applied, so that the IDs still name the same leases."""
        if not self._applies():
            return
        machine = self._machine
        try:
            saved = await self._environment.probe(self._read)
        except (OSError, msgspec.DecodeError) as error:
            self._environment.log.warning("failed to read the leases' deadlines, so they expire late", error=str(error))
            return
        if saved is not None and (saved.term, saved.applied_index) == (machine.applied.term, machine.applied.index):
            self._timers = {lease: one for one in saved.timers if (lease := machine.leases.find(one.lease_id))}
            self._next_term = saved.term + 1

    async def resume(self) -> None:
        """Revoke the overdue leases, and restore the others' timers. Call this before clients can read their keys."""
        lessor, applier, driver = self._lessor, self._applier, self._driver
        while self._timers and self._applies() and lessor.term is None:
            await applier.wait_applied(applier.applied_index + 1)
        if not self._timers or not self._applies() or lessor.term != (term := self._next_term):
            return
        now = self._environment.wall_seconds()
        overdue = [lease for lease, one in self._timers.items() if one.deadline <= now]
        for start in range(0, len(overdue), _REVOCATIONS_PER_ROUND):
            batch = [*filter(lessor.is_current, overdue[start : start + _REVOCATIONS_PER_ROUND])]
            if lessor.term == term and (due := not_ending(batch, driver)):
                await applier.wait_applied(append_expiries(due, term, driver=driver, store=self._machine.store))
        lessor.count_expired(len(overdue))
        self._timers = {lease: one for lease, one in self._timers.items() if lessor.is_current(lease)}
        if lessor.term == term:
            now = self._environment.wall_seconds()
            lessor.shorten({lease: min(one.left_seconds, one.deadline - now) for lease, one in self._timers.items()})

    async def save(self) -> None:
        """Call this once no further renewal can be served, and the applied entries are in the database."""
        lessor = self._lessor
        if not self._applies() or (term := lessor.term) is None or not lessor.lease_count():
            return
        now = max(self._environment.wall_seconds(), trio.current_time() + self._wall_offset)
        timers = []
        for lease in lessor.leases():
            left, before = lessor.remaining_seconds(lease), self._timers.get(lease)
            timers.append(_Timer(lease.id, left, max(now + left, before.deadline if before else 0)))
        saved = _Saved(term, self._machine.applied.index, timers)
        try:
            await self._environment.run_blocking(lambda: self._write(saved))
        except OSError as error:
            self._environment.log.warning("failed to save the leases' deadlines, so they expire late", error=str(error))

    def _applies(self) -> bool:
        machine = self._machine
        is_alone = len(machine.members.members()) == 1
        return self._environment.counts_stopped_time and is_alone and not machine.standby.active

    def _read(self) -> _Saved | None:
        filesystem = self._environment.filesystem
        if not filesystem.exists(self._path):
            return None
        with closing(filesystem.open(self._path)) as file:
            content = file.read(0, file.size())
        if content[:_CRC_BYTES] != _crc(body := content[_CRC_BYTES:]):
            raise msgspec.DecodeError(f"{self._path} is damaged")
        return msgspec.msgpack.decode(body, type=_Saved)

    def _write(self, saved: _Saved) -> None:
        body = msgspec.msgpack.encode(saved)
        replace_file(self._environment.filesystem, self._path, _crc(body) + body)


def _crc(body: bytes) -> bytes:
    return zlib.crc32(body).to_bytes(_CRC_BYTES)
