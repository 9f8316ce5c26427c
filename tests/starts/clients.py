"""Clients that write to and read from each member separately, and record what they see."""

import re
from collections import defaultdict
from contextlib import suppress
from itertools import count
from typing import NamedTuple

import trio

from tests.harness.mistakes import failure_of
from trioetcd.client import EtcdError
from trioetcd.config import StartRefused
from trioetcd.config.layout import Layout
from trioetcd.raft import LogLost

REQUEST_SECONDS = 0.5


class Sight(NamedTuple):
    """What clients see at one moment. Members are identified by their positions."""

    step: str
    reachable: frozenset[int]
    """The members that have been started, and are not stopped on purpose."""
    is_partitioned: bool
    running: frozenset[int]
    marked: frozenset[int]
    """The members whose directory has a mark, which makes them exit before they listen."""
    serving: dict[int, frozenset[str]]
    """The keys that each member returns for a linearizable read."""
    holding: dict[int, frozenset[str]]
    """The keys that each member returns for a serializable read, or has on its disk if it does not respond."""
    kept: dict[int, frozenset[str]]
    """The keys that each member serves, or else has on its disk. Without a quorum, it may not have applied them all."""
    reporting: frozenset[int]
    """The members whose status reports a conflict."""
    alarmed: frozenset[int]
    """The members whose status reports a split."""
    listing: dict[int, frozenset[int]]
    """For each running member, the other members whose peer addresses are in its member list."""
    unaware: frozenset[int]
    """The members that list a member that serves another history, while their gauge of foreign peers is 0."""
    acknowledged: dict[str, int | None]
    """Every write so far, with the member that acknowledged it. Those before the case began have None."""
    fresh: frozenset[str]
    """The writes that were acknowledged just before these reads."""

    @property
    def sides(self):
        """The serving members, grouped by what they return and by their side of the partition."""
        sides = defaultdict(list)
        for place, keys in sorted(self.serving.items()):
            sides[keys, self.is_partitioned and place == 2].append(place)
        return list(sides.values())


class Clients:
    """The caller keeps `reachable` and `is_partitioned` up to date. Keys start with `key-`."""

    def __init__(self, members, written=()):
        self.members = members
        self.sights = []
        self.reachable = set()
        self.is_partitioned = False
        self.acknowledged = dict.fromkeys(written)
        self.numbers = count()
        self.allows_crashes = False

    async def look(self, step, *, writes=True):
        before, serving, holding, errors = set(self.acknowledged), {}, {}, {}

        async def write(place, client):
            await client.put(key := f"key-{next(self.numbers):03}", "value")
            self.acknowledged[key] = place

        async def read(place, client):
            holding[place] = await keys_of(client, serializable=True)
            errors[place] = " ".join((await client.status()).errors)
            serving[place] = await keys_of(client)

        if writes:
            await self.on_each(write)
        await self.on_each(read)
        stored = {}
        for place, member in enumerate(self.members):
            is_orderly = isinstance(failure_of(member), StartRefused | LogLost | None)
            assert is_orderly or self.allows_crashes, f"{member.name}: {member.failure!r}"
            stored[place] = frozenset() if place in serving else keys_on_disk(member, self.acknowledged)
            holding.setdefault(place, stored[place])
        fresh, listing = frozenset(self.acknowledged.keys() - before), self.read_member_lists()
        unaware = {
            place
            for place, listed in listing.items()
            for other in listed.intersection(serving)
            if can_reach(self.is_partitioned, place, other)
            and (serving[other] & fresh) - holding[place]  # a member of that history would have received the write
            and foreign_peers(self.members[place]) == 0
        }
        self.sights.append(
            Sight(
                step=step,
                reachable=frozenset(self.reachable),
                is_partitioned=self.is_partitioned,
                running=frozenset(place for place, member in enumerate(self.members) if not member.is_down),
                marked=frozenset(place for place, member in enumerate(self.members) if is_marked(member)),
                serving=serving,
                holding=holding,
                kept={place: serving.get(place, keys) for place, keys in stored.items()},
                reporting=frozenset(place for place, text in errors.items() if "history conflict" in text),
                alarmed=frozenset(place for place, text in errors.items() if "split cluster" in text),
                listing=listing,
                unaware=frozenset(unaware),
                acknowledged=dict(self.acknowledged),
                fresh=fresh,
            )
        )
        return self.sights[-1]

    def read_member_lists(self):
        """Read them directly, because a member that has never had a quorum does not respond to clients."""
        places = {
            str(url): place for place, one in enumerate(self.members) for url in one.config.initial_advertise_peer_urls
        }

        def listed_by(member):
            return {places.get(url.lower()) for one in member.parts.machine.members.members() for url in one.peer_urls}

        running = ((place, one) for place, one in enumerate(self.members) if one.is_running)
        return {place: frozenset(listed_by(one) - {None, place}) for place, one in running}

    async def on_each(self, request):
        async def attempt(place, client):
            with trio.move_on_after(REQUEST_SECONDS), suppress(EtcdError):  # the caller records only successes
                await request(place, client)

        async with trio.open_nursery() as nursery:
            for place, member in enumerate(self.members):
                if member.is_running:
                    nursery.start_soon(attempt, place, member.client)


def can_reach(is_partitioned, one, other):
    return not is_partitioned or (one == 2) == (other == 2)


def is_marked(member):
    return member.filesystem.exists(Layout(member.config.data_dir).stop_mark)


def foreign_peers(member):
    """Scrape the gauge. Return None for a release that has none."""
    found = re.search(rb"^trioetcd_foreign_peers (\S+)$", member.view.metrics_text(), re.MULTILINE)
    return found and float(found[1])


async def keys_of(client, **options):
    return frozenset(one.key.decode() for one in (await client.get("key-", prefix=True, **options)).kvs)


def keys_on_disk(member, keys):
    directory, filesystem = member.config.wal_directory, member.filesystem
    files = [filesystem.content(directory / name) for name in filesystem.list_directory(directory)]
    values = [value for store in member.engines._stores.values() for _, value in store.live.range(b"", None)]
    return frozenset(key for key in keys if any(key.encode() in data for data in (*files, *values)))
