"""Measures the Raft core in isolation: entries per second, and the cost of an idle tick.

Run it with `python -m bench.raft_core`. All members share one process, without network or disk. An entry counts when
every member has applied it. Times are wall-clock times on one core.
"""

from __future__ import annotations

import argparse
import random
import time
from collections.abc import Callable
from functools import partial

from trioetcd.raft import (
    Config,
    ConfState,
    Entry,
    MemoryStorage,
    Message,
    MessageType,
    RawNode,
    Snapshot,
    SnapshotMetadata,
)

PAYLOAD = b"x" * 256
_COMPACT_EVERY = 10_000  # Bounds the log, so that memory use stays level.


class Member:
    """A Raft node with in-memory storage and a minimal driver."""

    def __init__(self, member: int, voters: tuple[int, ...]) -> None:
        self.storage = MemoryStorage()
        self.storage.apply_snapshot(Snapshot(SnapshotMetadata(ConfState(voters), 1, 1)))
        self.node = RawNode(
            Config(
                id=member,
                election_tick=10,
                heartbeat_tick=1,
                storage=self.storage,
                random=random.Random(member),
                applied=1,
                check_quorum=True,
                pre_vote=True,
            )
        )
        self.applied = 0

    def work(self) -> list[Message]:
        """Process every pending Ready and return the outgoing messages."""
        messages: list[Message] = []
        while self.node.has_ready():
            ready = self.node.ready()
            if ready.hard_state is not None:
                self.storage.set_hard_state(ready.hard_state)
            self.storage.append(ready.entries)
            self.applied += len(ready.committed_entries)
            messages += ready.messages_now
            messages += ready.messages_after_save
            self.node.advance(ready)
        return messages


class Group:
    """Members with instant message delivery. The first member is the leader."""

    def __init__(self, size: int) -> None:
        voters = tuple(range(1, size + 1))
        self.members = {member: Member(member, voters) for member in voters}
        self.leader = self.members[1]
        self.leader.node.campaign()
        self.settle()

    def settle(self) -> None:
        """Deliver messages until none are left."""
        busy = True
        while busy:
            busy = False
            for member in self.members.values():
                for message in member.work():
                    busy = True
                    self.members[message.to].node.step(message)

    def propose_singly(self, count: int) -> None:
        """Submit `count` proposals of one entry each, and run until all members have applied them."""
        for _ in range(count):
            self.leader.node.propose(PAYLOAD)
        self.settle()

    def propose_batch(self, count: int) -> None:
        """Submit one proposal of `count` entries, and run until all members have applied them."""
        self.leader.node.step(Message(MessageType.PROP, to=1, from_=1, entries=(Entry(0, 0, data=PAYLOAD),) * count))
        self.settle()

    def compact(self) -> None:
        for member in self.members.values():
            index = member.node.basic_status().applied - 100
            if index - member.storage.first_index() > _COMPACT_EVERY:
                member.storage.compact(index)


def entries_per_second(group: Group, propose: Callable[[], None], seconds: float) -> float:
    before = [member.applied for member in group.members.values()]
    start = now = time.perf_counter()
    while now - start < seconds:
        propose()
        group.compact()
        now = time.perf_counter()
    counts = [member.applied - b for member, b in zip(group.members.values(), before, strict=True)]
    return min(counts) / (now - start)


def microseconds_each(run: Callable[[], object], count: int) -> float:
    start = time.perf_counter()
    for _ in range(count):
        run()
    return (time.perf_counter() - start) / count * 1e6


def idle_ticks() -> dict[str, float]:
    """Return the cost of an idle tick in microseconds, by role."""
    group = Group(3)
    leader, follower = group.leader, group.members[2]
    answers = [Message(MessageType.HEARTBEAT_RESP, to=1, from_=member, term=1) for member in (2, 3)]

    def follower_ticks() -> None:
        follower.node.tick()
        follower.node.has_ready()

    def leader_beats() -> None:
        leader.node.tick()
        leader.work()
        for answer in answers:
            leader.node.step(answer)

    def group_beats() -> None:
        leader.node.tick()
        group.settle()

    follower.node.set_election_timeout(1_000_000)
    return {
        "follower": microseconds_each(follower_ticks, 50_000),
        "leader, with two heartbeats and their responses": microseconds_each(leader_beats, 10_000),
        "all three members, one heartbeat round": microseconds_each(group_beats, 5_000),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each measurement (default: 1)")
    seconds = parser.parse_args().seconds
    for size in (1, 3):
        for count in (1, 10, 100, 1000):
            group = Group(size)
            singly = entries_per_second(group, partial(group.propose_singly, count), seconds)
            batch = entries_per_second(group, partial(group.propose_batch, count), seconds)
            print(
                f"{size} members, {count:4d} entries at a time: {singly:9,.0f}/s singly, {batch:9,.0f}/s as one batch"
            )
    for who, cost in idle_ticks().items():
        print(f"idle tick, {who}: {cost:.1f} us")


if __name__ == "__main__":
    main()
