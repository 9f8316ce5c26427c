"""A mailbox limits the size of the entries that wait in it."""

import pytest

from trioetcd.peer.mailbox import Mailbox
from trioetcd.raft.types import Entry, Message, MessageType

PROPOSAL = Message(MessageType.PROP, entries=(Entry(term=0, index=0, data=bytes(1_000)),))
HEARTBEAT = Message(MessageType.HEARTBEAT)


@pytest.mark.parametrize("bytes_target", [0, 2_500, 100_000])
def test_entries_are_dropped_while_it_is_full_and_admitted_again_later(monkeypatch, bytes_target: int) -> None:
    monkeypatch.setattr("trioetcd.peer.mailbox.BYTES_MAX", 4_000)
    mailbox = Mailbox(capacity=100)
    for _ in range(3):
        assert [mailbox.put(PROPOSAL) for _ in range(9)] == [True] * 8 + [False]
        assert mailbox.put(HEARTBEAT)
        mailbox.take_nowait(bytes_target=bytes_target)
        assert mailbox.put(PROPOSAL)
        while mailbox.take_nowait(bytes_target=bytes_target):
            continue


@pytest.mark.parametrize("kept", [0, 2, 6])
def test_dropped_appends_free_exactly_their_share_of_the_limit(monkeypatch, kept: int) -> None:
    monkeypatch.setattr("trioetcd.peer.mailbox.BYTES_MAX", 4_000)
    mailbox, append = Mailbox(capacity=100), Message(MessageType.APP, entries=PROPOSAL.entries)
    for _ in range(2):
        assert all(map(mailbox.put, [append, *[PROPOSAL] * kept, *[append] * (7 - kept)]))
        assert mailbox.drop_appends() == 8 - kept
        assert [mailbox.put(PROPOSAL) for _ in range(9 - kept)] == [True] * (8 - kept) + [False]
        assert mailbox.take_nowait(bytes_target=100_000) == [PROPOSAL] * 8
