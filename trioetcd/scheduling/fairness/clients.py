"""The table of a server's clients."""

from collections import Counter, OrderedDict, defaultdict
from contextlib import AbstractContextManager
from typing import Final
from weakref import WeakValueDictionary

import trio

from trioetcd.scheduling.fairness.flows import Client, Flow
from trioetcd.scheduling.fairness.limits import LOCAL, Allowance, LimitEntry, Limits, Totals
from trioetcd.scheduling.fairness.turns import Turns
from trioetcd.util.buffer_memory import BufferMemory

DISCONNECTED_MAX: Final = 1024
"""Clients that are remembered without a connection, so that reconnecting resets neither counts nor allowances."""
_CLIENTS_PER_ITERATION: Final = 128
_STREAMS_PER_ITERATION: Final = 16


class Clients:
    """Finds the client of each connection and call, and gives it its allowance. Requires `turns.run` to be running.

    A client stays in the table while anything refers to it, so a name never has two `Client` objects.
    """

    def __init__(
        self, *, outbox: AbstractContextManager[None] | None = None, buffers: BufferMemory | None = None
    ) -> None:
        self.buffers: Final = buffers or BufferMemory()
        self.turns: Final = Turns(outbox=outbox)
        self.totals: dict[tuple[str, str], Totals] = {}  # by the kind and name of each entry
        self.limits_error: str | None = None  # None without a limits file, and empty while that file is valid
        self.host_calls: defaultdict[Client, Counter[str]] | None = None
        """Each user's calls by address. They are counted only during a measurement, which bounds their memory."""
        self._limits = Limits()
        self._clients: WeakValueDictionary[tuple[str, bool], Client] = WeakValueDictionary()
        self._disconnected: OrderedDict[Client, None] = OrderedDict()  # oldest first

    def all(self) -> list[Client]:
        return list(self._clients.values())

    def open_flow(self, host: str) -> Flow:
        """Return the flow of a new connection. `host` is its IP address, or empty if it has none."""
        flow = Flow(self._find(host or LOCAL, is_user=False), self.turns)
        self._join(flow, flow.address)
        return flow

    def close_flow(self, flow: Flow) -> None:
        for client in list(flow.counted_for):
            self._leave(flow, client)

    def assign(self, flow: Flow, user: str, *, is_root: bool = False) -> Client:
        """Charge a flow's work to a verified user from now on, or to its address if `user` is empty.

        A connection counts for every user that has used it, and for its address only while it is assigned to that.
        """
        client = flow.client
        if client.name != user or not client.is_user:
            client = flow.client = self._find(user, is_user=True) if user else flow.address
            flow.credentials = None
            if flow.counted_for:  # otherwise it has closed
                self._join(flow, client)
                if user and flow.address in flow.counted_for:
                    self._leave(flow, flow.address)
        if client.is_root != is_root:
            client.is_root = is_root
            self._update_allowance(client)
        return client

    def set_limits(self, limits: Limits) -> None:
        """Set the limits of new clients. `enforce_limits` extends them to the others."""
        self._limits, self.limits_error = limits, ""
        keys = ((entry.kind, entry.name) for entry in limits.entries())
        self.totals = {key: self.totals.get(key) or Totals() for key in keys}

    async def enforce_limits(self) -> None:
        """Update the allowance of every client, and end the streams of those that are blocked."""
        for number, client in enumerate(self.all(), start=1):
            self._update_allowance(client)
            for count, stream in enumerate(list(client.streams) if client.is_blocked else (), start=1):
                stream.end()
                if not count % _STREAMS_PER_ITERATION:
                    await trio.lowlevel.checkpoint()
            if not number % _CLIENTS_PER_ITERATION:
                await trio.lowlevel.checkpoint()

    def _find(self, name: str, *, is_user: bool) -> Client:
        client = self._clients.get((name, is_user))
        if client is None:
            client = self._clients[name, is_user] = Client(name, is_user=is_user, buffers=self.buffers)
            self._update_allowance(client)
        return client

    def _update_allowance(self, client: Client) -> None:
        entry = self._entry_of(client)
        if entry is None:
            client.allowance = None
        elif client.allowance is None or client.allowance.entry != entry:
            client.allowance = Allowance(entry, self.totals[entry.kind, entry.name])
        client.update_pace()

    def _entry_of(self, client: Client) -> LimitEntry | None:
        if client.is_user:
            return self._limits.of_user(client.name, is_root=client.is_root)
        return self._limits.of_address(client.name)

    def _join(self, flow: Flow, client: Client) -> None:
        if client not in flow.counted_for:
            flow.counted_for.add(client)
            client.connections += 1
            if client.is_user:
                client.hosts[flow.address.name] = client.hosts.get(flow.address.name, 0) + 1
            self._disconnected.pop(client, None)

    def _leave(self, flow: Flow, client: Client) -> None:
        flow.counted_for.remove(client)
        client.connections -= 1
        if client.is_user and (left := client.hosts.pop(flow.address.name) - 1):
            client.hosts[flow.address.name] = left
        if client.allowance is not None:
            client.allowance.leave(flow)
        if not client.connections:
            self._disconnected[client] = None
            if len(self._disconnected) > DISCONNECTED_MAX:
                self._disconnected.popitem(last=False)
