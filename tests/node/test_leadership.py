"""A member's view of its leader, and the timeout errors derived from it."""

import pytest
import trio

from trioetcd.api.errors import ErrorKind
from trioetcd.node.consensus.timeouts import TimeoutExplainer
from trioetcd.node.leadership import Leadership
from trioetcd.node.protocols import PeerStatus, TransportStatus
from trioetcd.raft.types import NO_NODE, StateType


async def test_leader_changes_are_counted_and_wake_waiters() -> None:
    leadership = Leadership(member_id=1, clock=trio.current_time)
    changed = leadership.changed
    assert not leadership.update(lead=NO_NODE, state=StateType.CANDIDATE, term=2)
    assert not changed.is_set()
    assert leadership.update(lead=1, state=StateType.LEADER, term=2)
    assert changed.is_set()
    assert leadership.is_leader
    assert leadership.has_leader
    assert not leadership.changed.is_set()
    assert leadership.update(lead=NO_NODE, state=StateType.FOLLOWER, term=2)
    assert not leadership.has_leader
    assert leadership.changes_seen == 1


class StillTransport:
    """A fake transport whose connection status is set by the test."""

    def __init__(self, *peers: PeerStatus) -> None:
        self._peers = peers

    def send(self, messages: object) -> None:
        raise AssertionError("no message may be sent in this test")

    def reconcile(self, peers: object, removed: object) -> None:
        raise AssertionError("the peers must not change in this test")

    def status(self) -> TransportStatus:
        return TransportStatus(self._peers)

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        task_status.started()


def peer(member_id: int, active_since: float | None) -> PeerStatus:
    return PeerStatus(member_id, active_since is not None, active_since, None, None, None)


@pytest.mark.parametrize(
    ("leader", "elected_at", "peers", "submitted_at", "expected"),
    [
        (1, 10.0, [peer(2, 0.0), peer(3, 0.0)], 9.0, ErrorKind.TIMEOUT_DUE_TO_LEADER_FAIL),
        (1, 10.0, [peer(2, 0.0), peer(3, 0.0)], 7.0, ErrorKind.TIMEOUT),
        (1, 10.0, [peer(2, 0.0), peer(3, None)], 20.0, ErrorKind.TIMEOUT),
        (1, 10.0, [peer(2, 25.0), peer(3, None)], 20.0, ErrorKind.TIMEOUT_DUE_TO_CONNECTION_LOST),
        (1, 10.0, [peer(2, 0.0), peer(3, None), peer(4, None)], 20.0, ErrorKind.TIMEOUT),  # 4 and 5 are learners
        (
            1,
            10.0,
            [peer(2, None), peer(3, None), peer(4, 0.0), peer(5, 0.0)],
            20.0,
            ErrorKind.TIMEOUT_DUE_TO_CONNECTION_LOST,
        ),
        (2, 10.0, [peer(2, 25.0), peer(3, 0.0)], 20.0, ErrorKind.TIMEOUT_DUE_TO_CONNECTION_LOST),
        (2, 10.0, [peer(2, 0.0), peer(3, None)], 20.0, ErrorKind.TIMEOUT),
        (NO_NODE, None, [peer(2, None), peer(3, None)], 20.0, ErrorKind.TIMEOUT),
    ],
)
def test_a_timeout_is_attributed_to_leader_failure_or_connection_loss_when_either_is_likely(
    leader: int, elected_at: float | None, peers: list[PeerStatus], submitted_at: float, expected: ErrorKind
) -> None:
    leadership = Leadership(member_id=1, clock=lambda: elected_at or 0.0)
    leadership.update(lead=leader, state=StateType.FOLLOWER, term=2)
    explain = TimeoutExplainer(
        leadership=leadership, transport=StillTransport(*peers), voters=lambda: (1, 2, 3), election_timeout_seconds=1.0
    )
    assert explain(submitted_at).message == expected.message
