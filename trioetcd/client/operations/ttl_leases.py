"""Revokes the lease that a repeated `put(ttl=)` has replaced, which would otherwise use the cluster's memory.

Renewing one lease per key would save requests, but a program that revokes the previous lease would then delete its key.
Taking the lease from `prev_kv` would need permission to read, and could revoke a lease that the program still uses.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import trio

from trioetcd.api import messages as m
from trioetcd.client.errors import EtcdError, LeaseNotFound
from trioetcd.client.log import LOGGER
from trioetcd.client.transport.channel import Caller, ClientClosed

KEYS_MAX: Final = 10_000
_CLEANUP_SECONDS: Final = 10.0


class TtlLeases:
    """The leases that a client and its views have granted for `ttl=`."""

    def __init__(self, channel: Caller) -> None:
        """`channel` must not be a namespace, which would hide some of a lease's keys."""
        self._channel = channel
        # By the hash of the whole key. A collision is harmless, because only an empty lease is revoked.
        self._latest: dict[int, tuple[int, int]] = {}
        self._revoked: dict[int, m.ResponseHeader | None] = {}

    def note_put(self, key: bytes, lease_id: int, revision: int) -> None:
        """Record a successful write. The responses to concurrent writes may arrive in any order."""
        name, latest = hash(key), (revision, lease_id)
        if (other := self._latest.pop(name, None)) is not None:
            (_, replaced), latest = sorted([other, latest])
            self._channel.tasks.start_cleanup(partial(self._revoke_if_empty, replaced))
        _remember(self._latest, name, latest)

    def take_revocation(self, lease_id: int) -> m.LeaseRevokeResponse | None:
        """Return a response if the cleanup has revoked this lease, so that the program cannot lose a race with it."""
        return m.LeaseRevokeResponse(header=self._revoked.pop(lease_id)) if lease_id in self._revoked else None

    async def _revoke_if_empty(self, lease_id: int) -> None:
        call = self._channel.call
        try:
            with trio.move_on_after(_CLEANUP_SECONDS):
                found = await call(m.LeaseTimeToLiveRequest(ID=lease_id, keys=True), m.LeaseTimeToLiveResponse)
                if found.TTL >= 0 and not found.keys:
                    _remember(self._revoked, lease_id, found.header)
                    await call(m.LeaseRevokeRequest(ID=lease_id), m.LeaseRevokeResponse)
        except LeaseNotFound:  # the program was faster
            self._revoked.pop(lease_id, None)
        except (EtcdError, ClientClosed) as error:
            LOGGER.debug("cannot revoke the replaced lease %x: %r", lease_id, error)


def _remember(recent: dict[int, Any], key: int, value: object) -> None:
    recent[key] = value
    if len(recent) > KEYS_MAX:
        del recent[next(iter(recent))]
