"""Fetches the identity of a cluster's history. `storage/identity/history.py` explains how to compare it."""

from __future__ import annotations

from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.client.errors import Unimplemented
from trioetcd.standby.source import Caller, call
from trioetcd.storage.identity.history import NO_HISTORY, History, decode_history


async def fetch_history(cluster: Caller) -> History:
    """Read the history linearizably. etcd and releases before 0.5.0 have none. May raise `EtcdError`."""
    try:
        status = await call(cluster, StandbyRequest(action=Action.STATUS))
    except Unimplemented:
        return NO_HISTORY
    return decode_history(status.history)
