"""Matches the create requests on an upstream watch stream to their responses.

Only their order can do that: a response names no key, and a refusal has no watch ID. Members keep the order, but etcd's
gRPC proxy does not. That proxy also ignores the watch ID in a request, whereas members adopt it. Requests are therefore
sent one at a time, until a response has the ID that its request chose.
"""

from collections import OrderedDict, deque
from collections.abc import Iterator


class Creations[T]:
    """The watches that one stream has yet to confirm."""

    def __init__(self) -> None:
        self.in_flight: deque[T] = deque()
        self._unsent: OrderedDict[T, None] = OrderedDict()
        self._keeps_order = False
        self._last_id = 0  # servers count from 0 and we count from 1, so their own IDs never match by accident

    def add(self, watch: T) -> None:
        self._unsent[watch] = None

    def withdraw(self, watch: T) -> None:
        """Forget a watch, unless its request has been sent."""
        self._unsent.pop(watch, None)

    def take_sendable(self) -> Iterator[tuple[T, int]]:
        """Yield the watches whose requests must be sent now, each with the ID to request."""
        while self._unsent and (self._keeps_order or not self.in_flight):
            watch, _ = self._unsent.popitem(last=False)
            self.in_flight.append(watch)
            self._last_id += 1
            yield watch, self._last_id

    def match(self, watch_id: int) -> T | None:
        """Return the watch that a `created` response concerns, or None if the response is unsolicited."""
        if not self.in_flight:
            return None
        self._keeps_order |= watch_id == self._last_id
        return self.in_flight.popleft()
