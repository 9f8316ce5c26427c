"""How a WAL batch merges the Readys that arrive during one fsync."""

from __future__ import annotations

import pytest

from trioetcd.node.consensus.wal_writer import WalBatch
from trioetcd.raft.types import APP_RESP, Entry, Message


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
