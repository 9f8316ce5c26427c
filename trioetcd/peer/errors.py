"""Peer communication errors. All are expected in normal operation and are handled by retrying."""

from http import HTTPStatus

import trio

from trioetcd.net.http11 import HttpError
from trioetcd.peer.checks import CLUSTER_MISMATCH, HISTORY_MISMATCH, REMOVED_PIPELINE_SENDER, REMOVED_SENDER

NETWORK_ERRORS = (OSError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError, HttpError)
"""Exceptions that an HTTP request to a peer can raise."""


_OF_ANOTHER_CLUSTER = (
    "; that member belongs to another cluster. To add this member to it, run `trioetcd join` with a new --data-dir "
    "(and --wal-dir, if any), after `trioetcd member remove` if that cluster already lists this peer URL; otherwise, "
    "one of the two is using the wrong data directory or peer URL"
)
_OF_ANOTHER_HISTORY = "; one of the two members was wiped, restored, rolled back or started with --force-new-cluster"
UPGRADE_DROPPED = (
    "a proxy between the members removed the WebSocket upgrade; configure it to forward WebSockets or plain TCP. "
    "Until then, writes are slow, members cannot be added, and leadership is not transferred on shutdown"
)


class PeerFailure(Exception):
    """A peer was unreachable, timed out or violated the protocol."""


class PeerGone(PeerFailure):
    """Every address of a peer refuses connections, which means that its process has exited."""


class PeerRefused(PeerFailure):
    """A peer rejected a request with an HTTP `status` and `reason`."""

    def __init__(self, status: int, reason: str) -> None:
        self.status = status
        self.reason = reason
        hint = _OF_ANOTHER_CLUSTER if CLUSTER_MISMATCH in reason else ""
        if HISTORY_MISMATCH in reason:
            hint = _OF_ANOTHER_HISTORY
        if status == HTTPStatus.UPGRADE_REQUIRED:
            hint = f"; {UPGRADE_DROPPED}"
        super().__init__(f"refused with status {status}: {reason}{hint}")

    @property
    def reports_removal(self) -> bool:
        """Whether the peer reported that this member has been removed from the cluster."""
        expected = {410: REMOVED_SENDER, 403: REMOVED_PIPELINE_SENDER}.get(self.status)
        return expected is not None and expected in self.reason


def describe(error: BaseException) -> str:
    """Return the error's message for logging, or its type name if the message is empty."""
    return str(error) or type(error).__name__
