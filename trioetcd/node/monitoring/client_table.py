"""Measures the load of this member's clients, for `trioetcd top --clients` and the dashboard.

The member computes the rates, because only it can rank all of its clients, and sends the busiest. Requests that arrive
during a measurement share it.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping
from itertools import islice
from typing import Any, Final, NamedTuple

import trio

from trioetcd.node.components import Components
from trioetcd.scheduling.fairness.flows import Client
from trioetcd.scheduling.fairness.ranking import busiest, load_of

SAMPLE_SECONDS: Final = 1.0
ROWS_MAX: Final = 100
HOSTS_MAX: Final = 5
"""The hosts that are listed for each user."""
_CLIENTS_PER_ITERATION: Final = 256

type Row = dict[str, Any]


class _Counts(NamedTuple):
    calls: Mapping[str, int]
    received_bytes: int = 0
    sent_bytes: int = 0
    refusals: int = 0


class ClientTable:
    """Samples the clients' counts on demand."""

    def __init__(self, *, components: Components, name: str) -> None:
        self._components = components
        self._name = name
        self._lock = trio.Lock()
        self._table: Mapping[str, Any] = {}

    async def get(self) -> Mapping[str, Any]:
        """Return the table after up to `SAMPLE_SECONDS`. It names users, so it is only for root."""
        outdated = self._table
        async with self._lock:
            if self._table is outdated:
                self._table = await self._measure()
        return self._table

    async def _measure(self) -> Mapping[str, Any]:
        clients, began_at = self._components.clients, trio.current_time()
        before: dict[Client, _Counts] = {}
        for number, client in enumerate(clients.all(), start=1):
            before[client] = _Counts(dict(client.calls), client.received_bytes, client.sent_bytes, client.refusals)
            if not number % _CLIENTS_PER_ITERATION:
                await trio.lowlevel.checkpoint()
        host_calls = clients.host_calls = defaultdict(Counter)
        try:
            await trio.sleep_until(began_at + SAMPLE_SECONDS)
        finally:
            clients.host_calls = None
        seconds = trio.current_time() - began_at
        rows: list[Row] = []
        count = 0
        for number, client in enumerate(clients.all(), start=1):
            row = _row(client, before.get(client) or _Counts({}), seconds)
            if any(load_of(row)):
                rows.append(row | _hosts(client, host_calls[client], seconds) if client.is_user else row)
                count += 1
            if not number % _CLIENTS_PER_ITERATION:
                rows = busiest(rows, ROWS_MAX)
                await trio.lowlevel.checkpoint()
        return {
            "id": f"{self._components.leadership.member_id:x}",
            "name": self._name,
            "limits_error": clients.limits_error or "",
            "count": count,
            "clients": busiest(rows, ROWS_MAX),
        }


def _row(client: Client, before: _Counts, seconds: float) -> Row:
    calls = {name: new for name, total in client.calls.items() if (new := total - before.calls.get(name, 0))}
    entry = None if client.allowance is None else client.allowance.entry
    is_limited = entry is not None and any((entry.calls_per_second, entry.watchers, entry.connections))
    return {
        "client": client.name,
        "kind": "user" if client.is_user else "address",
        "calls_per_second": sum(calls.values()) / seconds,
        "waiting": client.waiting,
        "refusals_per_second": (client.refusals - before.refusals) / seconds,
        "received_bytes_per_second": (client.received_bytes - before.received_bytes) / seconds,
        "sent_bytes_per_second": (client.sent_bytes - before.sent_bytes) / seconds,
        "watchers": client.watchers,
        "connections": client.connections,
        "busiest_rpc": max(calls, key=calls.__getitem__, default=""),
        "limit": "blocked" if client.is_blocked else "limited" if is_limited else "",
    }


def _hosts(user: Client, calls: Counter[str], seconds: float) -> Row:
    """List the addresses with the most calls, which may have disconnected since, and then those that are idle."""
    names = dict.fromkeys([*(name for name, _ in calls.most_common(HOSTS_MAX)), *islice(user.hosts, HOSTS_MAX)])
    return {
        "hosts": [
            {"host": name, "calls_per_second": calls[name] / seconds, "connections": user.hosts.get(name, 0)}
            for name in islice(names, HOSTS_MAX)
        ],
        "host_count": len(user.hosts) + sum(name not in user.hosts for name in calls),
    }
