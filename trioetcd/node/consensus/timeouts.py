"""Chooses the error for a timed-out proposal, like etcd's `parseProposeCtxErr`.

A request submitted shortly before an election was probably lost with the previous leader. If the leader or quorum was
disconnected at any point, it was probably lost in transit.
"""

from collections.abc import Callable, Collection

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.leadership import Leadership
from trioetcd.node.protocols import Transport


class TimeoutExplainer:
    """Infers the likely cause of a timeout from leader changes and connection history."""

    def __init__(
        self,
        *,
        leadership: Leadership,
        transport: Transport,
        voters: Callable[[], Collection[int]],
        election_timeout_seconds: float,
    ) -> None:
        self._leadership = leadership
        self._transport = transport
        self._voters = voters
        self._election_timeout_seconds = election_timeout_seconds

    def __call__(self, submitted_at: float) -> ApiError:
        """Return the timeout error for a request submitted at `submitted_at`."""
        elected_at = self._leadership.elected_at
        if elected_at is not None and elected_at - 2 * self._election_timeout_seconds < submitted_at < elected_at:
            return ApiError.of(ErrorKind.TIMEOUT_DUE_TO_LEADER_FAIL)
        if self._leadership.has_leader and not self._connected_since(submitted_at):
            return ApiError.of(ErrorKind.TIMEOUT_DUE_TO_CONNECTION_LOST)
        return ApiError.of(ErrorKind.TIMEOUT)

    def _connected_since(self, since: float) -> bool:
        """Return whether the leader (or a quorum, on the leader) has stayed connected since the given time."""
        peers = self._transport.status().peers
        steady = {peer.id for peer in peers if peer.active_since is not None and peer.active_since <= since}
        if not self._leadership.is_leader:
            return self._leadership.lead in steady
        voters = self._voters()  # etcd also counts learners
        return len({self._leadership.member_id, *steady}.intersection(voters)) > len(voters) // 2
