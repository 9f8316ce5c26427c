"""Runs every sequence of up to three operator commands on a source with two standbys.

    python -m tests standby-sequences [--commands 3] [--start NAME] [--seconds N]

A command is `follow`, `promote --fence-source`, `promote --force`, `unfence` or `rejoin`, without any override. It is
aimed at each of the three clusters. Its `--source-endpoints` are those of each of them, of an unrelated cluster, an
address where nothing listens, or a single member of the source, which is either running or dead. Before any command,
one cluster may be lost for good. Clients write between the commands.

A command holds no state of its own, so killing it leaves whatever its requests have done so far. The clusters are
therefore judged after every request that can change them, and each of these states is continued like the state after a
complete command. States with the same `World.summary` are continued only once, and a command that changed
nothing is not repeated while its two clusters have the same summary. The rules are:

1. At most one cluster accepts writes. The exception is the mistake that STANDBY.md lists as undetectable: forcing a
   standby whose source is lost, if it never saw that another one had taken over.
2. A cluster that accepts writes has every acknowledged write, except for those that a forced promotion gave up.
3. No cluster loses a key, and the unrelated cluster is not affected.
4. A command that is not killed does not leave the clients without a writable cluster, if they had one.

Requests that arrive after their command has ended are covered by `simulation.py`.
"""
# ruff: noqa: T201

import argparse
import gc
import math
import sys
import tempfile
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import trio

from tests.tools.standby.rig import machine_of, simulated_runtime
from tests.tools.standby.world import FAMILY, ORDERS, UNRELATED, Saved, World, open_world
from trioetcd.api import messages as m
from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.client import Client, EtcdError
from trioetcd.storage.changes import Diverged
from trioetcd.storage.standby.encoding import read_error
from trioetcd.testing.simulation import simulate
from trioetcd.tools.standby.fence import unfence
from trioetcd.tools.standby.forced_promotion import force_promotion
from trioetcd.tools.standby.promotion import Promotion, PromotionFailed
from trioetcd.tools.standby.replication import ReplicationLoop
from trioetcd.tools.standby.resync import rejoin
from trioetcd.tools.standby.session import NotStandby

VERBS = ("follow", "promote", "force", "unfence", "rejoin")
STARTS = {
    "siblings": (False, True),
    "twins": (True, True),
    "new-siblings": (False, False),
    "new-twins": (True, False),
}
"""Whether the standbys are twins, and whether they have replicated before."""
_TAKEOVER_SECONDS = 0.1  # no other replicator is running
_FOLLOW_SECONDS = 2.5  # includes the second check for fences


class Command(NamedTuple):
    verb: str
    target: str
    source: str
    endpoints: str = "all"

    def __str__(self) -> str:
        return f"{self.verb} {self.target} from {self.source} ({self.endpoints})"


class Node(NamedTuple):
    saved: Saved
    path: tuple[str, ...]
    commands_left: int


def commands(running: list[str]) -> Iterator[Command]:
    for verb, target in product(VERBS, running):
        yield from (Command(verb, target, source) for source in (*FAMILY, UNRELATED))
        yield Command(verb, target, UNRELATED, "no listener")
    if "source" in running:
        for endpoints, verb, target in product(("one member", "one dead member"), VERBS, running[1:]):
            yield Command(verb, target, "source", endpoints)


class Stepping:
    """A client that calls `after_step` after each request that can change a cluster, before the next one is sent."""

    def __init__(self, client: Client, turn: trio.Lock, after_step: Callable[[], Awaitable[None]]) -> None:
        self._client, self._turn, self._after_step = client, turn, after_step
        self.watch, self.snapshot = client.watch, client.snapshot

    def at(self, endpoint: str) -> Stepping:
        return Stepping(self._client.at(endpoint), self._turn, self._after_step)

    async def call(self, request: Any) -> Any:
        is_alarm = isinstance(request, m.AlarmRequest) and request.action != m.AlarmAction.GET
        if not (is_alarm or (isinstance(request, StandbyRequest) and request.action != Action.STATUS)):
            return await self._client.call(request)
        async with self._turn:
            response = await self._client.call(request)
            with trio.CancelScope(shield=True):
                await self._after_step()
            return response


class Search:
    def __init__(self, world: World) -> None:
        self.reached: Counter[str] = Counter()
        self._world = world
        self._runtime = simulated_runtime()
        self._queue: deque[Node] = deque()
        self._commands_left: dict[str, int] = {}  # by summary
        self._ineffective: dict[str, str] = {}  # the outcomes of commands that changed nothing, by `_situation`

    async def run(self, count: int, *, have_followed: bool, seconds: float) -> None:
        """Search shorter sequences first, until the process has used `seconds` of CPU time."""
        if have_followed:
            for name in ("a", "b"):
                await self._execute(Command("follow", name, "source"), trio.lowlevel.checkpoint)
        self._note((), count)
        while self._queue:
            await self._continue(node := self._queue.popleft())
            print(f"{time.process_time():.0f} s, {len(self._queue)} states left: {'; '.join(node.path)}", flush=True)
            if self._queue and time.process_time() >= seconds:
                print(f"Sampled {self.reached['states']} states, with at least {len(self._queue)} left", flush=True)
                return

    def _note(self, path: tuple[str, ...], commands_left: int, lost: str = "") -> None:
        included = set(FAMILY) - {lost}
        summary = min(self._world.summary(included, order) for order in ORDERS)
        if commands_left > self._commands_left.get(summary, 0):
            self._commands_left[summary] = commands_left
            node = Node(self._world.save(included), path, commands_left)
            (self._queue.appendleft if lost else self._queue.append)(node)

    def _situation(self, command: Command) -> str:
        def describe(order: tuple[str, ...]) -> str:
            places = [(*order, UNRELATED).index(name) for name in (command.target, command.source)]
            return f"{command.verb} {places} {command.endpoints} {self._world.summary(command[1:3], order)}"

        return min(map(describe, ORDERS))

    async def _continue(self, node: Node) -> None:
        world = self._world
        self.reached["states"] += 1
        await world.restore(node.saved)
        if len(world.running) == len(FAMILY):
            for name in FAMILY:
                self._note((*node.path, f"lose {name}"), node.commands_left, lost=name)
        await world.write()
        saved, before, writers = world.save(), world.summary(), await world.writable()
        for command in commands(world.running):
            try:
                await self._try(command, node, writers)
            except BaseException as error:
                error.add_note(f"after: {'; '.join((*node.path, str(command)))}")
                raise
            await world.undo(saved)
            assert world.summary() == before, f"{command} could not be undone"

    async def _try(self, command: Command, node: Node, writers: list[str]) -> None:
        world, facts = self._world, self._world.facts
        keys, situation = {name: world.keys(name) for name in world.running}, self._situation(command)
        is_undetectable = facts.sources.get(command.target) not in world.running and command.target not in facts.warned
        last, steps, is_split, has_changed = world.summary(), 0, False, False

        async def judge(ending: str) -> list[str]:
            nonlocal is_split
            writable = await world.writable()
            if command.verb == "force" and command.target in writable and command.target not in writers:
                facts.acknowledged &= world.keys(command.target)
                is_split = len(writable) > 1 and is_undetectable
            assert len(writable) <= 1 or is_split, f"{writable} all accept writes"
            for name in world.running:
                assert world.keys(name) >= keys[name], f"{name} has lost data"
                assert name not in writable or world.keys(name) >= facts.acknowledged, f"{name} lacks writes"
                standby = machine_of(world.clusters[name]).standby
                assert read_error(standby.status.error) == standby.notes.state or not standby.active
            if not is_split:
                self._note((*node.path, f"{command} {ending}"), node.commands_left - 1)
            return writable

        async def after_step() -> None:
            nonlocal last, steps, has_changed
            steps += 1
            if last != (last := world.summary()):
                has_changed = True
                await judge(f"killed after step {steps}")

        if (outcome := self._ineffective.get(situation)) is not None:
            self.reached["commands not repeated"] += 1
            self._learn(command, outcome, writers)
            self._note((*node.path, f"{command} {outcome}"), node.commands_left - 1)
            return
        if command.endpoints == "one dead member":
            await world.clusters["source"].members[-1].kill()
            await world.writable()
        outcome = await self._execute(command, after_step)
        if command.endpoints == "one dead member":
            await world.clusters["source"].start_all()
        if not has_changed and world.summary() == last:
            self._ineffective[situation] = outcome
        self._learn(command, outcome, writers)
        assert await judge(outcome) or not writers, "no cluster accepts writes"
        if command.source == UNRELATED:
            assert await world.accepts_writes(UNRELATED)
            assert world.keys(UNRELATED) == {b"unrelated"}
        self.reached.update({"commands": 1, "steps": steps, f"{command.verb} {outcome}": 1})
        self.reached["undetectable mistakes"] += is_split

    def _learn(self, command: Command, outcome: str, writers: list[str]) -> None:
        facts, (verb, target, source, endpoints) = self._world.facts, command
        if source not in self._world.running or endpoints == "one dead member":
            return
        if verb in {"follow", "rejoin", "promote"} and outcome == "succeeded" and writers == [source] != [target]:
            facts.sources[target] = source
            facts.warned.discard(target)
        elif verb in {"follow", "force"} and facts.sources.get(target) == source and set(writers) - {source, target}:
            facts.warned.add(target)

    async def _execute(self, command: Command, after_step: Callable[[], Awaitable[None]]) -> str:
        world, (verb, target, source, endpoints) = self._world, command
        urls = world.urls(source) if endpoints == "all" else world.urls(source)[-1:]
        urls = ["http://10.1.9.9:2379"] if endpoints == "no listener" else urls
        async with world.connect(source, urls, 0 if verb == "force" else 0.2) as theirs, world.connect(target) as ours:
            stepping = partial(Stepping, turn=trio.Lock(), after_step=after_step)
            both = {"source": stepping(theirs), "standby": stepping(ours), "runtime": self._runtime}
            try:
                match verb:
                    case "follow":
                        began_ms = self._runtime.now_ms()
                        follower = ReplicationLoop(hash_seconds=900, source_endpoints=urls, **both)
                        with trio.move_on_after(_FOLLOW_SECONDS):
                            await follower.run()
                        return "succeeded" if follower.status.synced_ms > began_ms else "failed"
                    case "promote":
                        await Promotion(source_endpoints=urls, **both).run()
                    case "force":
                        await force_promotion(source_endpoints=urls, bump=1000, **both)
                    case "unfence":
                        await unfence(**both)
                    case _:
                        await rejoin(may_discard=False, **both)
            except EtcdError, Diverged, NotStandby, PromotionFailed:
                return "failed"
        return "succeeded"


def search(start: str, count: int, seconds: float = math.inf) -> Counter[str]:
    async def run(folder: Path) -> Counter[str]:
        has_twins, have_followed = STARTS[start]
        async with open_world(folder, has_twins=has_twins) as world:
            await (found := Search(world)).run(count, have_followed=have_followed, seconds=seconds)
        return found.reached

    takeover = patch("trioetcd.tools.standby.replication.TAKEOVER_SECONDS", _TAKEOVER_SECONDS)
    with tempfile.TemporaryDirectory() as folder, takeover:
        return simulate(run, Path(folder))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--commands", type=int, default=3, help="the length of the sequences (default: 3)")
    parser.add_argument("--start", choices=STARTS, action="append", help="run only this part; parts are independent")
    parser.add_argument("--seconds", type=float, default=math.inf, help="stop after this much CPU time")
    arguments = parser.parse_args()
    gc.freeze()
    gc.set_threshold(50_000)
    for start in arguments.start or STARTS:
        began, reached = time.process_time(), search(start, arguments.commands, arguments.seconds)
        print(f"{start} passed in {time.process_time() - began:.0f} CPU-seconds", flush=True)
        print(f"Reached: {', '.join(f'{name} {number}' for name, number in sorted(reached.items()))}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
