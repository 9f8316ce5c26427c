"""Writes many events, and checks that a watch delivers each once."""

import trio

from trioetcd import client as etcd

KEYS = [b"k/%02d" % number for number in range(50)]


class Follower:
    """Reads a watch and checks that revisions are consecutive. The test is the only writer."""

    def __init__(self) -> None:
        self.revision = 0

    async def run(self, client: etcd.Client, start_revision: int, last: trio.Event, pause: float) -> None:
        async with client.watch("k/", prefix=True, start_revision=start_revision) as watch:
            self.revision = start_revision - 1
            async for events in watch.revisions():
                revisions = {event.kv.mod_revision for event in events if event.kv is not None}
                assert revisions == {self.revision + 1}, (
                    f"expected watch events at revision {self.revision + 1}, got revisions {sorted(revisions)}"
                )
                assert sorted(event.key for event in events) == KEYS
                self.revision += 1
                if events[0].value == b"last":
                    last.set()
                    return
                await trio.sleep(pause)


async def write(client: etcd.Client, value: str) -> int:
    """Write all keys in one revision, retrying until acknowledged. Failed attempts may also have been applied."""
    puts = [etcd.put_op(key, value) for key in KEYS]
    while True:
        try:
            header = (await client.txn(success=puts)).header
        except etcd.Unavailable, etcd.DeadlineExceeded:
            await trio.sleep(0.05)
        else:
            assert header is not None
            return header.revision
