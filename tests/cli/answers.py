"""Disturbs each request of each command in turn, in every way that `tests/client/disturbances.py` has.

A cell passes if it has the right result, or an error that names the cause. Only three errors are accepted: a limit's
refusal, the command's timeout at a member that does not respond, and the unknown outcome of a write. A command that
runs until it is stopped may not fail once it has started. No write is applied twice, and no lock stays held.
"""

import inspect
import re
from contextlib import asynccontextmanager, suppress
from operator import gt
from random import Random
from typing import NamedTuple

import trio

from tests.cli.answer_rows import ROWS
from tests.cli.virtual_commands import open_world
from tests.client.disturbances import DISTURBANCES
from tests.tools.standby.rig import machine_of
from trioetcd.client.transport.failures import persist
from trioetcd.testing.simulation import simulate
from trioetcd.util.error_groups import first_error

WIRES = ("grpc", "json")
_STALLS = ("late answer", "frozen", "cut off")
_SECONDS_MAX = 300


class Failed(Exception):
    """The command has failed in an accepted way, which ends the cell."""


class Cell:
    """One run of a row, in which the request with this `number` is disturbed."""

    def __init__(self, world, kind, number):
        self.world, self.root = world, world.root
        self.stalls = kind in _STALLS
        self.error = None
        self._kind, self._number = kind, number
        self._job = None

    @property
    def is_late_write(self):
        return self.world.relay.struck == "Put" and self._kind in ("late request", "frozen", "cut off")

    @property
    def is_under_way(self):
        """True if the first request after the login was not disturbed, so the endpoints are known to be right."""
        return self._number > 1

    def arm(self):
        self.world.relay.arm(DISTURBANCES[self._kind], self._number)

    async def settle(self, seconds=0, *, disarms=True):
        """Wait for the end of the disturbance, and then for `seconds`."""
        if disarms or self.world.relay.struck:
            await self.world.relay.settle()
            for etcd in self.world.clusters:
                await etcd.cluster.wait_leader()
            await trio.sleep(seconds)

    async def put(self, key, value):
        """Write once, even if the row's own client is at the member that is cut off."""

        async def attempt():
            if await self.root.get_value(key) != value.encode():
                await self.root.put(key, value)

        await persist(attempt, Random(0), repeatable=True)

    async def keys(self, prefix):
        return (await self.root.get(prefix, prefix=True)).kvs

    async def finish(self, line, output, *, writes=False, persists=False, stdin="", code=0, verdict=None):
        """Run a command that exits by itself. `verdict` matches a failure that only reports a measurement."""
        self.arm()
        result = await self.world.run(line, stdin)
        await self.settle(1)
        if result.exit_code == code and re.search(output, result.output):
            return
        assert result.exit_code, f"the result is wrong: {result.output!r}"
        if verdict and self.world.relay.struck and re.search(verdict, result.output):
            self.error = result.output
            raise Failed
        self._accept(result, writes=writes, persists=persists)

    @asynccontextmanager
    async def running(self, line, has_started):
        self.arm()
        async with self.world.running(line) as job:
            await self.until(lambda: job.result or has_started(job))
            if job.result is not None:
                self._accept(job.result, writes=False, persists=False)
            self._job = job
            yield job
            self._check_job()
            self._job = None

    async def until(self, condition):
        while not (await met if inspect.isawaitable(met := condition()) else met):
            self._check_job()
            await trio.sleep(0.5)

    def expect_cause(self, text):
        cause = DISTURBANCES[self._kind].cause + "|no response" * self.stalls
        assert self.world.relay.struck, f"it failed without a disturbance: {text!r}"
        assert re.search(cause, text), f"the error does not name the cause: {text!r}"

    def _check_job(self):
        assert self._job is None or self._job.result is None, f"it has exited: {self._job.result.output!r}"

    def _accept(self, result, *, writes, persists):
        self.error = result.output
        self.expect_cause(result.output)
        struck = self.world.relay.struck
        # A member can report `no leader` after it has proposed a promotion.
        is_ambiguous = DISTURBANCES[self._kind].is_ambiguous or (self._kind, struck) == ("no leader", "MemberPromote")
        is_unknown = writes and is_ambiguous and struck != "Authenticate"
        is_accepted = self._kind == "too many requests" or self.stalls or is_unknown
        is_accepted &= not (persists and self.is_under_way)
        assert is_accepted, f"it was not retried: {result.output!r}"
        raise Failed


def footprint(world):
    """A write that was applied twice leaves a higher revision, or another lease."""
    machine = machine_of(world.etcd.cluster)
    return machine.store.revision, machine.auth.revision, len(machine.leases.all)


class Outcome(NamedTuple):
    struck: str | None
    footprint: tuple[int, ...]
    error: Exception | None


async def run_cell(name, wire, kind, number):
    error = None
    async with open_world(3 if kind == "cut off" else ROWS[name].size, wire) as world:
        try:
            with trio.fail_after(_SECONDS_MAX), suppress(Failed):
                await ROWS[name].run(Cell(world, kind, number))
        except Exception as caught:  # noqa: BLE001 # the caller reports it
            error = first_error(caught)
            error.add_note(f"request {number}, {world.relay.struck}, was disturbed")
        await world.relay.settle()
        return Outcome(world.relay.struck, footprint(world), error)


def disturb_everywhere(name, wire, kind):
    """Disturb each request of a row in turn. Return their number, and the failures."""
    outcomes = [simulate(run_cell, name, wire, kind, 0)]
    while outcomes[-1].struck is not None:
        outcomes.append(simulate(run_cell, name, wire, kind, len(outcomes)))
    errors = [one.error for one in outcomes if one.error is not None]
    undisturbed = outcomes[-1].footprint
    for number, one in enumerate(outcomes):
        if ROWS[name].writes_once and any(map(gt, one.footprint, undisturbed, strict=True)):
            errors.append(AssertionError(f"request {number}, {one.struck}, left {one.footprint}, not {undisturbed}"))
    return len(outcomes) - 1, errors
