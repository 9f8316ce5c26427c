"""A response stream of either transport."""

from typing import Any, cast

import trio

from trioetcd.client.transport import Messages, Untouched
from trioetcd.client.transport.contact import Contact
from trioetcd.client.transport.grpc_watches import OneWatch, OpenMessages, SharedWatches
from trioetcd.client.transport.probe import member_of
from trioetcd.client.transport.silence import Expectation, SilenceWatch
from trioetcd.client.transport.trial import Movable


class LinkStream(Messages):
    """A response stream that records contact. With `silence`, it fails if the server becomes unresponsive."""

    def __init__(self, messages: Messages, contact: Contact, silence: SilenceWatch | None) -> None:
        self._messages = messages
        self._contact = contact
        self._silence = silence
        self._expectation: Expectation | None = None
        self.movable: Movable | None = None
        """Set for a watch."""
        self.member_id: int | None = None
        """The member of a watch: None before its first response, and 0 if the server does not name it."""
        self.is_stalled = False
        self._confirmed_at = trio.current_time()

    @property
    def stalled_since(self) -> float | None:
        return self._confirmed_at if self.is_stalled else None

    @property
    def shared(self) -> SharedWatches | None:
        """The gRPC stream that carries a watch."""
        return self._messages.stream if isinstance(self._messages, OneWatch) else None

    def confirm(self, time: float) -> None:
        """Record that the watch's member was serving at that time."""
        self.is_stalled, self._confirmed_at = False, time

    async def receive(self) -> Any:
        if self._silence is None:
            message = await self._messages.receive()
        else:
            self._expectation = self._expectation or self._silence.expect()
            with self._expectation.waiting():
                message = await self._messages.receive()
            self.close()
            if self.movable is not None and message is not None and not self.movable.member_id:
                self.movable.member_id = member_of(message)
        if message is not None:
            self._contact.served()
            if self.movable is not None and not self.member_id:
                self.member_id = member_of(message)
            if self.is_stalled and message.events:
                self.confirm(trio.current_time())
        return message

    def leave(self, *, with_siblings: bool = False) -> None:
        """Make a watch raise `Untouched` instead of waiting, so that it resumes elsewhere.

        On the same gRPC connection, it would join the same stream again unless its siblings there leave too.
        """
        error = Untouched("the client has left this connection, because its member did not respond to a call")
        if with_siblings and (shared := self.shared) is not None:
            if not shared.is_over:
                shared.leave(error)
        elif self._silence is None:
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
