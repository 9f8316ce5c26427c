"""Expires v2 keys through Raft, based on the leader's wall clock, as in etcd."""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.api.errors import ApiError
from trioetcd.log import Logger
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.leadership import Leadership
from trioetcd.node.v2.keys import V2Keys
from trioetcd.storage.requests import RaftRequest
from trioetcd.storage.v2.request import V2Request

POLL_SECONDS: Final = 0.5


class V2Expiry:
    """Proposes a SYNC request whenever keys are due to expire."""

    def __init__(self, *, keys: V2Keys, leadership: Leadership, proposals: Proposals, log: Logger) -> None:
        self._keys = keys
        self._leadership = leadership
        self._proposals = proposals
        self._log = log

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Poll for expired keys while this member is the leader, until cancelled."""
        task_status.started()
        while True:
            await trio.sleep(POLL_SECONDS)
            while self._leadership.is_leader and self._keys.store.is_due(self._keys.now()):
                try:
                    sync = V2Request(method="SYNC", time=self._keys.now())
                    await self._proposals.submit(RaftRequest(sync), bounded=False)
                except ApiError as error:
                    self._log.warning("failed to expire v2 keys; retrying", error=error.message)
                    break
