"""Puts real members under load, and waits for their progress."""

import contextlib
import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from tests.harness.servers import Server
from tests.process.client import (
    WRITER_SECONDS_MAX,
    Event,
    Refused,
    call,
    events_of,
    everything,
    open_watch,
    put,
)

SNAPSHOT_FLAGS = ("--snapshot-count=100", "--experimental-snapshot-catchup-entries=20", "--log-level=info")
ENTRIES_BEHIND = 400  # more than the snapshot interval plus the entries retained after it
KEYS_EACH = 40
BROKEN = (OSError, Refused)  # expected while a member is down or rejects the write; counted as unacknowledged


@dataclass
class Writer:
    """Writes its own keys through one member. Only acknowledged writes are checked."""

    name: str
    server: Server
    stop: threading.Event
    acknowledged: list[Event] = field(default_factory=list)
    attempts: int = 0

    def run(self) -> None:
        for number in itertools.count():
            if self.stop.is_set():
                return
            key, value = f"{self.name}/{number % KEYS_EACH}", f"{self.name}-{number}"
            self.attempts += 1
            try:
                revision = put(self.server, key, value, seconds_max=WRITER_SECONDS_MAX)
                self.acknowledged.append(Event(revision, key, value))
            except BROKEN:
                self.stop.wait(0.05)


@dataclass
class Watcher:
    """Watches all keys. If the stream breaks, it resumes on the next member after the last revision that it saw."""

    servers: list[Server]
    stop: threading.Event
    events: list[Event] = field(default_factory=list)
    resumed: int = -1

    def run(self) -> None:
        servers = itertools.cycle(self.servers)
        while not self.stop.is_set():
            with contextlib.suppress(*BROKEN):
                self._follow(next(servers))

    def _follow(self, server: Server) -> None:
        stream = open_watch(server, self.next_revision)
        self.resumed += 1
        with contextlib.closing(stream):
            while not self.stop.is_set():
                with contextlib.suppress(TimeoutError):
                    message = stream.take(seconds=0.5)
                    if not message:
                        return
                    self.events += events_of(message)

    @property
    def next_revision(self) -> int:
        """Return the revision to resume from. Each message contains complete revisions."""
        return self.events[-1].revision + 1 if self.events else 1


def wait_until(what: str, condition: Callable[[], bool], seconds_max: float = 60.0) -> None:
    """Poll a condition that depends on other processes. On timeout, fail with its description."""
    deadline = time.monotonic() + seconds_max
    while not condition():
        assert time.monotonic() < deadline, f"timed out after {seconds_max} s waiting for {what}"
        time.sleep(0.05)


def raft_index(servers: list[Server]) -> int:
    """Return the highest Raft index among the members."""
    indexes = [0]
    for server in servers:
        with contextlib.suppress(*BROKEN):
            indexes.append(int(call(server, "/v3/maintenance/status", {})["raftIndex"]))
    return max(indexes)


def wait_for_entries(servers: list[Server], count: int) -> None:
    """Wait until the members' log has grown by the given number of entries."""
    target = raft_index(servers) + count
    wait_until(f"{count} more log entries", lambda: raft_index(servers) >= target)


@contextlib.contextmanager
def load(servers: list[Server]) -> Iterator[tuple[list[Writer], list[Watcher]]]:
    """Run a writer and a watcher on each member during the block. The writers stop first."""
    stop_writing, stop_watching = threading.Event(), threading.Event()
    writers = [Writer(f"w{number}", server, stop_writing) for number, server in enumerate(servers)]
    turns = [servers[number:] + servers[:number] for number in range(len(servers))]
    watchers = [Watcher(turn, stop_watching) for turn in turns]
    runs = [*(writer.run for writer in writers), *(watcher.run for watcher in watchers)]
    threads = [threading.Thread(target=run, daemon=True) for run in runs]
    for thread in threads:
        thread.start()
    try:
        yield writers, watchers
        stop_writing.set()
        for thread in threads[: len(writers)]:
            thread.join(15)
        last = max(event.revision for writer in writers for event in writer.acknowledged)
        wait_until("every watcher to see the last write", lambda: all(w.next_revision > last for w in watchers))
    finally:
        stop_writing.set()
        stop_watching.set()
        for thread in threads:
            thread.join(15)


def progress(writers: list[Writer], count: int) -> None:
    """Wait until each writer has had the given number of additional writes acknowledged."""
    marks = [len(writer.acknowledged) + count for writer in writers]
    wait_until(
        f"{count} more writes through each of {[writer.server.name for writer in writers]}",
        lambda: all(len(writer.acknowledged) >= mark for writer, mark in zip(writers, marks, strict=True)),
    )


def check_everything_is_there(servers: list[Server], writers: list[Writer], watchers: list[Watcher]) -> None:
    """Check that the members agree, and that no acknowledged write is missing, altered or delivered twice."""
    wait_until(
        "all members to reach the same revision", lambda: len({everything(server)[0] for server in servers}) == 1
    )
    states = [everything(server) for server in servers]
    assert states[0] == states[1] == states[2]
    revision, kvs = states[0]
    hashes = [call(server, "/v3/maintenance/hashkv", {"revision": revision}) for server in servers]
    assert len({(each["hash"], each.get("compact_revision")) for each in hashes}) == 1, hashes

    history = watchers[0].events
    for watcher in watchers[1:]:
        assert watcher.events == history, first_difference(watcher.events, history)
    revisions = [event.revision for event in history]
    assert revisions == list(range(2, revision + 1)), (
        "watch event revisions must be consecutive, from 2 to the current revision"
    )
    last_values = {event.key: (event.value, event.revision) for event in history}
    assert kvs == last_values, "each key's stored value and revision must match its last watch event"
    missing = {event for writer in writers for event in writer.acknowledged} - set(history)
    assert not missing, f"acknowledged writes are missing from the watch events: {sorted(missing)[:5]}"
    values = Counter(event.value for event in history)
    assert max(values.values()) == 1, f"some writes were applied more than once: {values.most_common(3)}"


def first_difference(got: list[Event], expected: list[Event]) -> str:
    """Return the first difference between two histories."""
    for number, (one, other) in enumerate(zip(got, expected, strict=False)):
        if one != other:
            return f"event {number}: {one}, the others saw {other}"
    return f"{len(got)} events, the others saw {len(expected)}"
