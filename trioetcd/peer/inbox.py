"""Validates each decoded peer message before it reaches the Raft core."""

from collections.abc import Sequence

from trioetcd.log import Logger, Throttle
from trioetcd.peer.protocols import RaftHandler
from trioetcd.raft.types import SNAP, Message


class Inbox:
    """Delivers valid messages to the Raft handler.

    Messages addressed to another member (after an address was reused) or sent by a removed member could corrupt the
    log. They are dropped, counted and logged with rate limiting.
    """

    def __init__(self, *, local_id: int, handler: RaftHandler, log: Logger, throttle: Throttle) -> None:
        self._local_id = local_id
        self._handler = handler
        self._log = log
        self._throttle = throttle
        self.refused_messages = 0

    def deliver(self, messages: Sequence[Message], *, sender: int) -> None:
        """Deliver the valid messages. `sender` is the connected peer, which may be forwarding for another member."""
        accepted = []
        for message in messages:
            if reason := self.refusal_of(message, sender):
                self._note_refused(sender, reason)
            elif message.type is SNAP:
                self._note_refused(sender, "snapshots must be sent through /raft/snapshot")
            else:
                accepted.append(message)
        if accepted:
            self._handler.process(accepted)

    def deliver_snapshot(self, message: Message) -> None:
        """Deliver a SNAP message whose data has already been received, verified and staged."""
        self._handler.process([message])

    def refusal_of(self, message: Message, sender: int) -> str | None:
        """Return the reason for dropping a message, or None if it is valid."""
        if message.to != self._local_id:
            return f"it is for member {message.to:x}"
        origin = message.from_
        if origin != sender and not self._handler.knows(origin):
            return f"its origin {origin:x} is not a member"
        if self._handler.is_removed(origin):
            return f"its origin {origin:x} was removed"
        return None

    def _note_refused(self, sender: int, reason: str) -> None:
        self.refused_messages += 1
        if (held_back := self._throttle.admit(("message", sender, reason))) is not None:
            self._log.warning(
                "dropped a message from a peer", peer_id=f"{sender:x}", reason=reason, held_back=held_back
            )
