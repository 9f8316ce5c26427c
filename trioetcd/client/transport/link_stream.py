"""A response stream of either transport."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

from trioetcd.client.transport import Messages, Untouched
from trioetcd.client.transport.contact import Contact
from trioetcd.client.transport.probe import member_of
from trioetcd.client.transport.silence import Expectation, SilenceWatch
from trioetcd.client.transport.trial import Follower

if TYPE_CHECKING:
    from trioetcd.client.transport.grpc_watches import OneWatch, OpenMessages


class LinkStream(Messages):
    """A response stream that records contact. With `silence`, it fails if the server becomes unresponsive."""

    def __init__(self, messages: Messages, contact: Contact, silence: SilenceWatch | None) -> None:
        self._messages = messages
        self._contact = contact
        self._silence = silence
        self._expectation: Expectation | None = None
        self.follower: Follower | None = None
        """Set for a watch."""

    async def receive(self) -> Any:
        if self._silence is None:
            message = await self._messages.receive()
        else:
            self._expectation = self._expectation or self._silence.expect()
            with self._expectation.waiting():
                message = await self._messages.receive()
            self.close()
            if self.follower is not None and message is not None and not self.follower.member_id:
                self.follower.member_id = member_of(message)
        if message is not None:
            self._contact.served()
        return message

    def leave(self) -> None:
        """Make a watch raise `Untouched` instead of waiting, so that it resumes on another connection."""
        error = Untouched("the client has left this connection, because its member did not respond to a call")
        if self._silence is None:
            cast("OneWatch", self._messages).end(error)
        else:
            self._expectation = self._expectation or self._silence.expect()
            self._expectation.give_up(error)

    def close(self) -> None:
        """Stop expecting a message."""
        if self._silence is not None and self._expectation is not None:
            self._silence.forget(self._expectation)
            self._expectation = None

    def receive_backlog(self) -> list[Any]:
        return self._messages.receive_backlog()

    def send(self, request: object) -> None:
        """Send another request. Only a gRPC stream that is not shared supports this."""
        cast("OpenMessages", self._messages).send(request)

    @property
    def last_size(self) -> int:
        return cast("OpenMessages", self._messages).last_size

    @property
    def has_buffered(self) -> bool:
        return cast("OpenMessages", self._messages).has_buffered
