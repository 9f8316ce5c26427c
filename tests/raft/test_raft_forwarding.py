"""A forwarded proposal is appended only in its own term, at most once, and never after a later one."""

import pytest

from tests.raft.helpers import TestGroup, TestMember
from trioetcd.raft import ConfState, Entry, Message, MessageType, ProposalDropped

THREE = ConfState(voters=(1, 2, 3))
UNNUMBERED = Message(MessageType.PROP, to=1, from_=3, entries=(Entry(0, 0, data=b"x"),))
"""As etcd sends it: without a term or a number."""


@pytest.fixture
def group() -> TestGroup:
    """Member 1 leads term 1."""
    group = TestGroup((1, 2, 3))
    group.elect(1)
    return group


def forward(member: TestMember, data: bytes) -> Message:
    """Propose on a follower, and return the message without delivering it."""
    member.node.propose(data)
    (proposal,) = member.work()
    return proposal


def heartbeat(*, term: int, lowest: int) -> Message:
    return Message(MessageType.HEARTBEAT, to=2, from_=1, term=term, index=lowest)


def lowest_accepted(leader: TestMember) -> dict[int, int]:
    leader.node.beat()
    return {one.to: one.index for one in leader.work() if one.type is MessageType.HEARTBEAT}


# -- the follower -----------------------------------------------------------------------------------------------


def test_a_proposal_goes_to_the_leader_with_the_term_and_the_next_number() -> None:
    member = TestMember(2, THREE, first_forward_number=70)
    member.step(heartbeat(term=5, lowest=1))
    assert [forward(member, data) for data in (b"x", b"y")] == [
        Message(MessageType.PROP, to=1, from_=2, term=5, index=number, entries=(Entry(0, 0, data=data),))
        for number, data in ((70, b"x"), (71, b"y"))
    ]


def test_a_follower_does_not_pass_on_a_proposal_that_is_bound_to_a_term(group: TestGroup) -> None:
    with pytest.raises(ProposalDropped, match="member 3 is not the leader of term 1"):
        group[3].node.step(forward(group[2], b"x"))
    assert group[3].work() == []


def test_a_follower_passes_on_an_unnumbered_proposal_without_numbering_it() -> None:
    member = TestMember(2, THREE)
    member.step(heartbeat(term=1, lowest=1))
    assert member.step(Message(MessageType.PROP, to=2, from_=3, entries=UNNUMBERED.entries)) == [UNNUMBERED]
    assert forward(member, b"own").index == 1


@pytest.mark.parametrize(("lowest", "expected"), [(0, 70), (69, 70), (70, 70), (71, 71), (500, 500)])
def test_a_heartbeat_raises_the_next_number_but_never_lowers_it(lowest: int, expected: int) -> None:
    member = TestMember(2, THREE, first_forward_number=70)
    member.step(heartbeat(term=1, lowest=lowest))
    assert forward(member, b"x").index == expected


# -- the leader -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("duplicated", [0, 1])
def test_a_duplicate_is_dropped(group: TestGroup, duplicated: int) -> None:
    proposals = [forward(group[2], data) for data in (b"x", b"y")]
    for proposal in proposals:
        group[1].node.step(proposal)
    with pytest.raises(ProposalDropped, match=f"proposal {duplicated + 1} of member 2 is a duplicate"):
        group[1].node.step(proposals[duplicated])
    group.settle()
    assert group[2].data() == [b"x", b"y"]


def test_a_proposal_that_was_overtaken_is_dropped(group: TestGroup) -> None:
    first, second = forward(group[2], b"x"), forward(group[2], b"y")
    group[1].node.step(second)
    with pytest.raises(ProposalDropped, match="out of order"):
        group[1].node.step(first)
    group.settle()
    assert group[2].data() == [b"y"]


def test_each_follower_has_its_own_numbers(group: TestGroup) -> None:
    assert lowest_accepted(group[1]) == {2: 1, 3: 1}
    for member, data in ((2, b"x"), (2, b"y"), (3, b"z")):
        group[member].node.propose(data)
        group.settle()
    assert group[1].data() == [b"x", b"y", b"z"]
    assert lowest_accepted(group[1]) == {2: 3, 3: 2}


def test_an_unnumbered_proposal_is_accepted_and_does_not_reopen_used_numbers(group: TestGroup) -> None:
    group[3].node.propose(b"numbered")
    group.settle()
    group[1].node.step(UNNUMBERED)
    group.settle()
    assert group[1].data() == [b"numbered", b"x"]
    assert lowest_accepted(group[1])[3] == 2


def test_a_proposal_of_an_earlier_term_is_ignored_even_by_the_same_leader(group: TestGroup) -> None:
    delayed = forward(group[2], b"x")
    group.elect(3)
    group.elect(1).node.step(delayed)
    group[2].node.propose(b"y")
    group.settle()
    assert group[2].data() == [b"y"]


def test_a_follower_that_restarts_with_lower_numbers_recovers_at_the_next_heartbeat(group: TestGroup) -> None:
    group[2].node.propose(b"before")
    group.settle()
    group.members[2] = TestMember(2, THREE, storage=group[2].storage)
    group[1].node.propose(b"names the leader")
    group.settle()
    group[2].node.propose(b"too early")
    group[1].node.beat()
    group.settle()
    group[2].node.propose(b"after")
    group.settle()
    assert group[2].data() == [b"before", b"names the leader", b"after"]
