"""Hashing waits for the engine without keeping the event loop busy."""

import pytest
import trio
import trio.testing

from tests.storage.applying import do, entry
from trioetcd.api import messages as m
from trioetcd.node.maintenance.hashing import hash_keys
from trioetcd.scheduling.slicing import SliceSize
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine


@pytest.mark.parametrize("request_kind", ["peer", "client", "compacted"])
async def test_hashing_waits_until_the_requested_revision_is_written_to_the_storage_engine(
    nursery, monkeypatch, request_kind
):
    machine, hashes = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(deletions=2)), []
    for number in range(5):
        do(machine, m.PutRequest(key=b"k%d" % number))
    revision = machine.store.revision + 1

    def delete_before_the_first_slice():
        monkeypatch.undo()
        list(machine.apply_in_slices(entry(machine, m.DeleteRangeRequest(key=b"k", range_end=b"l"))))
        if request_kind == "compacted":
            do(machine, m.CompactionRequest(revision=revision))

    async def request():
        hashes.append(await hash_keys(machine, revision, for_clients=request_kind != "peer"))

    monkeypatch.setattr(machine.engine, "check_files", delete_before_the_first_slice)
    nursery.start_soon(request)
    with trio.fail_after(10):
        await trio.testing.wait_all_tasks_blocked()
    assert not hashes

    for write in machine.write_behind():
        if write is not None:
            write()
    with trio.fail_after(10):
        while not hashes:  # noqa: ASYNC110 # `hash_keys` polls too
            await trio.sleep(0.01)
    assert hashes[0].revision == revision
