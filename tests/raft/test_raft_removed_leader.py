"""A leader that has been removed from its configuration but has not stepped down."""

from tests.raft.helpers import TestGroup, TestMember
from trioetcd.raft import ConfChange, ConfChangeType, StateType


def group_led_by_a_removed_member() -> tuple[TestGroup, TestMember, TestMember]:
    """Member 1 is the leader. It and member 2, the only remaining voter, have both applied its removal."""
    group = TestGroup([1, 2])
    removed = group.elect(1)
    removed.node.propose_conf_change(ConfChange(ConfChangeType.REMOVE_NODE, 1))
    group.settle()
    assert removed.core.state is StateType.LEADER
    assert group[2].core.tracker.configuration.incoming == {2}
    return group, removed, group[2]


def test_a_removed_leader_serves_no_reads_while_partitioned_from_the_remaining_voter() -> None:
    """The only remaining voter is another member, which may have committed more entries as the next leader."""
    group, removed, voter = group_led_by_a_removed_member()
    group.cut_off(1)
    group.elect(2)
    voter.node.propose(b"newer")
    group.settle()
    assert voter.data() == [b"newer"]
    removed.node.read_index(b"read")
    group.settle()
    assert removed.reads == []


def test_a_removed_leader_serves_reads_that_the_remaining_voter_confirms() -> None:
    group, removed, _ = group_led_by_a_removed_member()
    removed.node.read_index(b"read")
    group.settle()
    assert [read.index for read in removed.reads] == [removed.core.log.committed]
