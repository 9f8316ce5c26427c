"""Compares `history` with a record of random writes, on any cluster that nothing else writes to."""

from collections import Counter
from random import Random

import trio

from trioetcd.client import Compacted, delete_op, put_op

KEYS = [b"a/1", b"a/2", b"a/3", b"b"]


def change_of(event):
    return event.kv.mod_revision, event.type.name, event.key, event.value


async def changes_of(client, key, **options):
    async with client.history(key, **options) as history:
        return [change_of(event) async for event in history]


class Model:
    def __init__(self, client, seed, *, value_bytes):
        self.client, self.random, self.value_bytes = client, Random(seed), value_bytes
        self.changes, self.present = [], set()
        self.revision, self.compacted = 1, 0
        self.outcomes = Counter()

    async def write(self, count):
        for _ in range(count):
            if self.random.random() < 0.1:
                writes, operations = dict.fromkeys(KEYS[:3]), [delete_op("a/", prefix=True)]
            else:
                keys = self.random.sample(KEYS, self.random.randint(1, 3))
                writes = {key: self._value_or_none() for key in keys}
                operations = [put_op(key, value) if value else delete_op(key) for key, value in writes.items()]
            self.revision = (await self.client.txn(success=operations)).header.revision
            for key, value in writes.items():
                if value or key in self.present:
                    self.changes.append((self.revision, "PUT" if value else "DELETE", key, value or b""))
                (self.present.add if value else self.present.discard)(key)

    def _value_or_none(self):
        return self.random.randbytes(4) * (self.value_bytes // 4) if self.random.random() < 0.7 else None

    async def compact(self):
        if self.revision > max(self.compacted, 1):
            self.compacted = self.random.randint(max(self.compacted, 1) + 1, self.revision)
            await self.client.compact(self.compacted, physical=True)

    async def check(self, reader, disturb=None):
        """Open a history during writes, call `disturb`, and read it during more writes."""
        key, is_prefix = (b"a/", True) if disturb else self.random.choice([(b"", True), (b"a/1", False), (b"c", False)])
        start = 0 if disturb else self.random.choice([0, self.random.randint(self.compacted, self.revision + 1)])
        before, compacted, found, cut = self.revision, self.compacted, [], None
        written = trio.Event()

        async def write():
            await self.write(self.random.choice([0, 3]))
            written.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            async with reader.history(key, prefix=is_prefix, start_revision=start) as history:
                await written.wait()  # a write's outcome would be unknown if its member were killed
                assert before <= history.revision <= self.revision
                assert history.compact_revision == (0 if start else compacted)
                if disturb:
                    await disturb()
                nursery.start_soon(self.write, self.random.choice([0, 3]))
                try:
                    async for event in history:
                        found += [change_of(event)]
                except Compacted as error:
                    cut = error.revision
        last = history.revision
        if cut is not None:
            last = found[-1][0]
            assert last + 1 < cut == self.compacted > compacted
        assert found == [
            one for one in self.changes if (start or compacted) <= one[0] <= last and one[2].startswith(key)
        ]
        self.outcomes["cut" if cut else "complete" if found else "empty"] += 1
