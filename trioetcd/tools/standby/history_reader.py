"""Fetches the identity of a cluster's history. `storage/identity/history.py` explains how to compare it."""

from typing import Final

import trio

from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.client.errors import Unimplemented
from trioetcd.storage.identity.history import NO_HISTORY, History, decode_history
from trioetcd.tools.standby.source import UnaryCaller, call

_BRANCH_PAUSES_SECONDS: Final = (0.05, 0.1, 0.2, 0.4)
"""Short in total, because a leader without an origin opens no branch (`node/identity/announcer.py`)."""


async def fetch_history(cluster: UnaryCaller) -> History:
    """Read the history linearizably. etcd has none. May raise `EtcdError`.

    A new leader accepts writes just before it opens its branch. This waits for the branch, because a copy that took
    those writes without it could not prove later that the source continues it.
    """
    for seconds in _BRANCH_PAUSES_SECONDS:
        history = await read_history(cluster)
        if not history.branches or history.branches[-1].end is None:
            return history
        await trio.sleep(seconds)
    return await read_history(cluster)


async def read_history(cluster: UnaryCaller) -> History:
    """Like `fetch_history`, for a caller that has already waited in the cluster's term."""
    try:
        status = await call(cluster, StandbyRequest(action=Action.STATUS))
    except Unimplemented:
        return NO_HISTORY
    return decode_history(status.history)
