"""The table of a server's clients."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Final
from weakref import WeakValueDictionary

from trioetcd.fairness.flows import Client, Flow
from trioetcd.fairness.turns import Turns


class Clients:
    """Finds the client of each connection and call. Requires `turns.run` to be running."""

    def __init__(self, *, outbox: AbstractContextManager[None] | None = None) -> None:
        self.turns: Final = Turns(outbox=outbox)
        self._clients: WeakValueDictionary[tuple[str, bool], Client] = WeakValueDictionary()

    def open_flow(self, host: str) -> Flow:
        """Return the flow of a new connection. `host` is its IP address, or empty if it has none."""
        return Flow(self._find(host, is_user=False), self.turns)

    def assign(self, flow: Flow, user: str) -> None:
        """Charge a flow's work to a verified user from now on, or to its address if `user` is empty."""
        if not user:
            flow.client = flow.address
        elif not flow.client.is_user or flow.client.name != user:
            flow.client = self._find(user, is_user=True)

    def _find(self, name: str, *, is_user: bool) -> Client:
        client = self._clients.get((name, is_user))
        if client is None:
            client = self._clients[name, is_user] = Client(name, is_user=is_user)
        return client
