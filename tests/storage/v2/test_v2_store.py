"""The v2 store: the engine matches memory, views do not change, and removed directories are fully deleted."""

import random
from collections.abc import Callable, Iterator

import pytest

from tests.storage.applying import do
from trioetcd.frontend.v2.encoding import NodeEncoder
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.schema import V2_EVENT_PREFIX, V2_NODE_PREFIX, prefix_end
from trioetcd.storage.v2.errors import V2Error, V2ErrorKind
from trioetcd.storage.v2.events import HISTORY_MAX, Event
from trioetcd.storage.v2.request import V2DirectoryUpdate, V2Request
from trioetcd.storage.v2.store import V2Store
from trioetcd.storage.v2.tree import Directory

SECOND = 1_000_000_000
START = 1_700_000_000 * SECOND
NAMES = ("a", "b", "c", "d")


def put(path: str, value: str = "v", **fields: object) -> V2Request:
    return V2Request(method="PUT", path=f"/1{path}".encode(), value=value.encode(), time=START, **fields)  # type: ignore[arg-type] # the fields' types are theirs


def delete(path: str) -> V2Request:
    return V2Request(method="DELETE", path=f"/1{path}".encode(), recursive=True, time=START)


def sync(seconds: int = 0) -> V2Request:
    return V2Request(method="SYNC", time=START + seconds * SECOND)


@pytest.fixture
def engine() -> MemoryEngine:
    return MemoryEngine()


@pytest.fixture
def machine(engine: MemoryEngine) -> StateMachine:
    return StateMachine.open(engine=engine)


def listing(store: V2Store) -> Iterator[bytes]:
    encoder = NodeEncoder(store.tree.view(), now=START, recursive=True, in_order=True)
    return encoder.encode(store.find(b"/1"), b"/1")


def whole(store: V2Store) -> bytes:
    return b"".join(listing(store))


def records(engine: MemoryEngine, prefix: bytes) -> int:
    return sum(1 for _ in engine.range(prefix, prefix_end(prefix)))


def files(directory: Directory) -> int:
    return sum(1 + (files(one) if isinstance(one, Directory) else 0) for one in directory.children.values())


def any_request(chance: random.Random) -> V2Request:
    path = "".join(f"/{chance.choice(NAMES)}" for _ in range(chance.randint(1, 4)))
    method = chance.choice(("PUT", "PUT", "PUT", "POST", "DELETE"))
    return V2Request(
        method=method,
        path=f"/1{path}".encode(),
        value=chance.choice((b"x", b"y")),
        dir=chance.random() < 0.1,
        prev_exist=chance.choice((None, None, None, True, False)),
        prev_value=chance.choice((b"", b"", b"", b"x")),
        recursive=chance.random() < 0.3,
        expiration=chance.choice((0, 0, START + chance.randint(1, 60) * SECOND)),
        time=START,
    )


def any_directory_update(chance: random.Random) -> V2DirectoryUpdate:
    other = any_request(chance)
    return V2DirectoryUpdate(other.path, other.expiration, START, refresh=chance.random() < 0.5)


@pytest.mark.parametrize("seed", range(5))
def test_the_store_survives_a_restart(seed: int, engine: MemoryEngine, machine: StateMachine) -> None:
    chance = random.Random(seed)
    for step in range(400):
        request = sync(chance.randint(1, 50)) if step % 40 == 39 else any_request(chance)
        do(machine, request, any_directory_update(chance))
        if step % 50 == 49:
            again = StateMachine.open(engine=engine)
            assert whole(again.v2) == whole(machine.v2)
            assert again.digest() == machine.digest()
            assert again.v2.tree.next_expiry == machine.v2.tree.next_expiry or machine.v2.tree.has_garbage
            assert again.v2.tree.size_bytes == machine.v2.tree.size_bytes or machine.v2.tree.has_garbage
            machine = chance.choice((machine, again))
    while machine.v2.tree.has_garbage:
        do(machine, sync())
    assert records(engine, V2_NODE_PREFIX) == files(machine.v2.tree.root) - 2, (
        "the engine must hold one record per v2 node, except for the two top-level directories"
    )


def test_an_entry_of_an_earlier_release_never_updates_a_directory(machine: StateMachine) -> None:
    do(machine, put("/d/k"), V2DirectoryUpdate(b"/1/d", START + SECOND, START))
    before = machine.digest(), whole(machine.v2)
    (refusal,) = do(machine, put("/d", "", prev_exist=True, refresh=True, expiration=START + 9 * SECOND))
    assert (refusal.kind, refusal.cause) == (V2ErrorKind.RAFT_INTERNAL, b"nodePath /1/d : Not a file ()")
    assert (machine.digest(), whole(machine.v2)) == before


def test_the_state_hash_includes_the_v2_store_only_after_the_first_v2_write(machine: StateMachine) -> None:
    before = machine.pack_without_keys()
    do(machine, V2Request(method="DELETE", path=b"/1/nothing"))
    assert machine.pack_without_keys() == before
    do(machine, put("/a"))
    assert machine.pack_without_keys() != before


def test_deleting_a_large_directory_hides_it_immediately_and_removes_records_later(
    engine: MemoryEngine, machine: StateMachine
) -> None:
    for start in range(0, 2_500, 500):
        do(machine, *(put(f"/big/{number}", expiration=START + SECOND) for number in range(start, start + 500)))
    (event,) = do(machine, delete("/big"))
    assert isinstance(event, Event)
    assert whole(machine.v2) == b'{"action":"get","node":{"dir":true}}\n'
    assert records(engine, V2_NODE_PREFIX) == 2_500
    machine = StateMachine.open(engine=engine)
    assert machine.v2.is_due(START)
    for _ in range(3):
        do(machine, sync(5))
    assert records(engine, V2_NODE_PREFIX) == 0
    assert not machine.v2.is_due(START + 100 * SECOND), "keys of a deleted directory must not stay scheduled for expiry"
    assert machine.v2.index == event.index


def test_a_directory_listing_in_progress_does_not_see_later_writes(machine: StateMachine) -> None:
    for start in range(0, 1_500, 500):
        do(machine, *(put(f"/{number % 7}/{number}") for number in range(start, start + 500)))
    before = whole(machine.v2)
    pieces = listing(machine.v2)
    seen = [next(pieces)]
    renewal = V2DirectoryUpdate(b"/1/4", START + SECOND, START)
    changes: list[Callable[[], object]] = [
        lambda: do(machine, put("/6/6", "changed"), put("/5/new"), delete("/6/13"), renewal),
        lambda: do(machine, delete("/5"), put("/5"), delete("/6")),
        lambda: do(machine, sync(), put("/6/13/x")),
    ]
    for change in changes:
        change()
        seen.append(next(pieces, b""))
    assert b"".join([*seen, *pieces]) == before
    assert whole(machine.v2) != before


def test_a_key_nested_5000_levels_deep_can_be_written_listed_and_deleted(machine: StateMachine) -> None:
    path = "/d" * 5_000
    do(machine, put(path, "deep"))
    assert whole(machine.v2).count(b'"nodes"') == 5_000
    do(machine, delete("/d"))
    for _ in range(6):
        do(machine, sync())
    assert not machine.v2.tree.has_garbage


def test_the_history_keeps_1000_events(engine: MemoryEngine, machine: StateMachine) -> None:
    for start in range(0, 1_500, 500):
        do(machine, *(put("/a", str(number)) for number in range(start, start + 500)))
    assert records(engine, V2_EVENT_PREFIX) == HISTORY_MAX
    for store in (machine.v2, StateMachine.open(engine=engine).v2):
        oldest = store.index - HISTORY_MAX + 1
        found = store.watch(b"/1/a", recursive=False, stream=False, since=oldest, wake=lambda: None)
        assert found.events[0].index == oldest
        with pytest.raises(V2Error) as refused:
            store.watch(b"/1/a", recursive=False, stream=False, since=oldest - 1, wake=lambda: None)
        assert refused.value.kind is V2ErrorKind.EVENT_INDEX_CLEARED


def test_keys_expire_in_batches_of_1000(machine: StateMachine) -> None:
    for start in range(0, 1_500, 500):
        do(machine, *(put(f"/{number}", expiration=START + SECOND) for number in range(start, start + 500)))
    index = machine.v2.index
    do(machine, sync(0))
    assert machine.v2.index == index
    do(machine, sync(1))
    assert machine.v2.index == index + 1_000
    assert machine.v2.is_due(START + SECOND)
    do(machine, sync(1))
    assert machine.v2.index == index + 1_500
    assert machine.v2.counts["expireCount"] == 1_500


def test_a_watcher_is_dropped_when_too_many_events_are_unread(machine: StateMachine) -> None:
    store = machine.v2
    slow = store.watch(b"/1", recursive=True, stream=True, since=0, wake=lambda: None)
    for _ in range(21):
        do(machine, *(put("/a") for _ in range(500)))
    assert slow.is_over
    assert len(slow.events) == 10_000
    assert store.watchers == 0


def test_a_watcher_is_dropped_when_its_unread_events_are_too_large(machine: StateMachine, monkeypatch) -> None:
    monkeypatch.setattr("trioetcd.storage.v2.watchers.WAITING_BYTES_MAX", 10_000)
    slow, fast = (machine.v2.watch(b"/1", recursive=True, stream=True, since=0, wake=lambda: None) for _ in range(2))
    for _ in range(20):
        do(machine, put("/a", "v" * 1_000))
        fast.take()
    assert (slow.is_over, len(slow.events)) == (True, 6)
    assert (fast.is_over, fast.waiting_bytes) == (False, 0)
