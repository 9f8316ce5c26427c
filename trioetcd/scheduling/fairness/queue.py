"""A queue in which clients take turns, and the flows of each client too."""

from collections import OrderedDict, deque
from collections.abc import Iterator, Mapping
from typing import Final

from trioetcd.scheduling.fairness.flows import Client, Flow


class FairQueue[T]:
    """A FIFO queue for each flow, in round-robin order. The consumer decides how many items make a turn."""

    def __init__(self) -> None:
        self.clients: Final[OrderedDict[Client, OrderedDict[Flow, deque[T]]]] = OrderedDict()
        """The clients and flows that have items, next first. Read-only outside this class."""
        self._filed: dict[Flow, Client] = {}  # a flow whose user changes moves at the end of its next turn

    def __iter__(self) -> Iterator[tuple[Client, Flow, deque[T]]]:
        """Iterate over the flows that have items now. The caller may change them, and then calls `drop_if_empty`."""
        return iter([(client, *one) for client, flows in self.clients.items() for one in flows.items()])

    def items_of(self, flow: Flow) -> deque[T]:
        """Return a flow's queue, to which the caller must add. A new one is the last in line."""
        client = self._filed.get(flow)
        if client is not None:
            return self.clients[client][flow]
        items: deque[T] = deque()
        self._file(flow, items)
        return items

    def _file(self, flow: Flow, items: deque[T]) -> None:
        client = self._filed[flow] = flow.client
        if (flows := self.clients.get(client)) is None:
            flows = self.clients[client] = OrderedDict()
        flows[flow] = items

    def queues_of_client(self, flow: Flow) -> Mapping[Flow, deque[T]]:
        """Return the queues of the client that a flow's items count against."""
        return self.clients.get(self._filed.get(flow, flow.client)) or {}

    def next_of(self, client: Client) -> tuple[Flow, deque[T]]:
        """Return the flow whose turn it is, and its queue. The caller takes items from it, and calls `end_turn`."""
        return next(iter(self.clients[client].items()))

    def end_turn(self, flow: Flow) -> None:
        """Move a flow and its client to the end of the line, or drop them if they have no items."""
        client = self._filed.pop(flow)
        flows = self.clients.pop(client)
        items = flows.pop(flow)
        if flows:
            self.clients[client] = flows
        if items:
            self._file(flow, items)

    def drop_if_empty(self, flow: Flow) -> None:
        """Drop a flow that has no items left, without changing anyone's place."""
        client = self._filed[flow]
        flows = self.clients[client]
        if not flows[flow]:
            del flows[flow], self._filed[flow]
            if not flows:
                del self.clients[client]
