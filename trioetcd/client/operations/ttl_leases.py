"""Revokes the lease that a repeated `put(ttl=)` has replaced, which would otherwise use the cluster's memory.

Renewing one lease per key would save requests, but a program that revokes the previous lease would then delete its key.
Taking the lease from `prev_kv` would need permission to read, and could revoke a lease that the program still uses.

The API cannot revoke a lease only if it is empty, so a key that is attached between the check and the revocation is
deleted. A program that has just read the lease's ID may be about to attach one, or to revoke it, so the check waits.
"""

from functools import partial
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.client.errors import EtcdError
from trioetcd.client.log import LOGGER
from trioetcd.client.transport.channel import Caller, ClientClosed

KEYS_MAX: Final = 10_000
_GRACE_SECONDS: Final = 2.0
_CLEANUP_SECONDS: Final = 10.0


class TtlLeases:
    """The leases that a client and its views have granted for `ttl=`."""

    def __init__(self, channel: Caller) -> None:
        """`channel` must not be a namespace, which would hide some of a lease's keys."""
        self._channel = channel
        # By the hash of the whole key. A collision is harmless, because only an empty lease is revoked.
        self._latest: dict[int, tuple[int, int]] = {}

    def note_put(self, key: bytes, lease_id: int, revision: int) -> None:
        """Record a successful write. The responses to concurrent writes may arrive in any order."""
        name, latest = hash(key), (revision, lease_id)
        if (other := self._latest.pop(name, None)) is not None:
            (_, replaced), latest = sorted([other, latest])
            self._channel.tasks.start_cleanup(partial(self._revoke_if_empty, replaced))
        self._latest[name] = latest
        if len(self._latest) > KEYS_MAX:
            del self._latest[next(iter(self._latest))]

    async def _revoke_if_empty(self, lease_id: int) -> None:
        with trio.move_on_after(_GRACE_SECONDS):
            await self._channel.tasks.closing.wait()
        call = self._channel.call
        try:
            with trio.move_on_after(_CLEANUP_SECONDS):
                found = await call(m.LeaseTimeToLiveRequest(ID=lease_id, keys=True), m.LeaseTimeToLiveResponse)
                if found.TTL >= 0 and not found.keys:
                    await call(m.LeaseRevokeRequest(ID=lease_id), m.LeaseRevokeResponse)
        except (EtcdError, ClientClosed) as error:
            LOGGER.debug("cannot revoke the replaced lease %x: %r", lease_id, error)
