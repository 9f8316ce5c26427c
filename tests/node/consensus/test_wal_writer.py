"""How a WAL batch merges the Readys that arrive during one fsync."""

from unittest.mock import Mock

import pytest
import trio

from trioetcd.node.consensus.wal_writer import WalBatch, WalWriter
from trioetcd.raft.types import APP_RESP, ConfState, Entry, HardState, Message, MessageType, Snapshot, SnapshotMetadata
from trioetcd.scheduling.waiters import Signal


@pytest.mark.parametrize(("index", "kept"), [(3, []), (5, []), (6, [5]), (8, [5, 6, 7])])
def test_entries_from_a_later_term_replace_conflicting_entries_in_a_wal_batch(index, kept):
    batch = WalBatch()
    batch.add_entries([Entry(1, 5), Entry(1, 6), Entry(1, 7)])
    batch.add_entries([Entry(2, index)])
    assert batch.entries == [*(Entry(1, one) for one in kept), Entry(2, index)]


def test_a_wal_batch_coalesces_append_responses_to_one_ack_and_one_rejection_per_term():
    batch = WalBatch()
    for term, reject in ((1, False), (1, True), (2, False)):
        batch.hold(Message(APP_RESP, to=1, term=term, index=index, reject=reject) for index in (5, 9, 7))
    held = [(message.term, message.reject, message.index) for message in batch.messages.values()]
    assert held == [(1, False, 9), (1, True, 7), (2, False, 9)]


async def test_a_received_snapshot_record_does_not_commit_the_entries_that_follow_it_in_its_batch():
    """A crash can keep the record and lose the entries, and a commit index past the log would prevent a restart."""
    wal, hard_state = Mock(), HardState(term=2, commit=11)
    writer = WalWriter(
        wal=wal,
        snapshot_files=Mock(),
        raft_log=Mock(),
        hard_state=hard_state,
        work=Signal(),
        stopwatch=lambda: 0.0,
        observe_write=Mock(),
        observe_sync=Mock(),
    )
    snapshot = Snapshot(SnapshotMetadata(ConfState((1, 2)), 10, 2))
    writer.add(Message(MessageType.STORAGE_APPEND, snapshot=snapshot, entries=(Entry(2, 11),)))
    await writer.persist(trio.to_thread.run_sync)
    assert wal.append_marker.call_args.kwargs["hard_state"] == HardState(term=2, commit=10)
    wal.append.assert_called_once_with(hard_state, [Entry(2, 11)])


def test_a_wal_batch_keeps_its_snapshot_report_when_an_append_follows():
    batch, snapshot = WalBatch(), Snapshot(SnapshotMetadata(ConfState((1, 2)), 10, 2))
    reports = [Message(MessageType.STORAGE_APPEND_RESP, to=1, term=2, snapshot=one) for one in (snapshot, None)]
    batch.hold(reports)
    assert list(batch.messages.values()) == reports
