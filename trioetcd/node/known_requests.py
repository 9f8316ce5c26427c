"""Checks that every member supports a request type before it is proposed.

A member stops if it cannot apply an entry, because its state would diverge. During a rolling upgrade, new request types
are therefore rejected until all members support them.
"""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.api.errors import ApiError, Code
from trioetcd.node.leadership import Leadership
from trioetcd.node.protocols import Transport
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.requests import number_of

_POLL_SECONDS: Final = 0.05


class KnownRequests:
    """Checks the request types that peers advertise. A peer not reached within the timeout fails the check."""

    def __init__(
        self, *, machine: StateMachine, leadership: Leadership, transport: Transport, timeout_seconds: float
    ) -> None:
        self._machine = machine
        self._leadership = leadership
        self._transport = transport
        self._timeout_seconds = timeout_seconds

    def is_unsupported(self, op: type) -> bool:
        """Return whether a peer lacked request type `op` when it was last reached, even if it is down now."""
        number = number_of(op)
        return any(0 < peer.newest_request < number for peer in self._transport.status().peers)

    async def check(self, op: type) -> None:
        """Raise an `ApiError` naming the first member that may not support request type `op`."""
        number = number_of(op)
        deadline = trio.current_time() + self._timeout_seconds
        while True:
            peers = {peer.id: peer for peer in self._transport.status().peers}
            others = (one for one in self._machine.members.members() if one.id != self._leadership.member_id)
            behind = next((one for one in others if one.id not in peers or peers[one.id].newest_request < number), None)
            if behind is None:
                return
            peer = peers.get(behind.id)
            in_time = trio.current_time() < deadline
            if peer is not None and peer.newest_request and (peer.active or not in_time):
                # Wait for a disconnected peer, because it may be restarting with a newer version.
                reason = "runs an earlier version that does not support this request: upgrade it first"
            elif in_time:
                await trio.sleep(_POLL_SECONDS)
                continue
            else:
                reason = (
                    "has been unreachable since this member started and may not support this request: start it, or "
                    f"remove it with `trioetcd member remove {behind.id:x}`"
                )
            raise ApiError(
                Code.UNAVAILABLE, f"etcdserver: member {behind.name or '(not started)'} ({behind.id:x}) {reason}"
            )
