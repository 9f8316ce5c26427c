"""Detects a second process with this member's ID, as when a data directory or a virtual machine was copied.

The process that answers at the member's registered peer URL is the one that the others connect to, so any other process
must stop. It finds that out by connecting to that URL itself. If its own name is stale, it may reach a twin cluster's
member with the same ID instead, so it also compares their statements.
"""

from collections.abc import Callable
from typing import Final

import trio

from trioetcd.config import MemberConfig, StartRefused, with_service_stop
from trioetcd.config.advice import Command, advise, then
from trioetcd.config.url import is_peer_url
from trioetcd.log import Logger
from trioetcd.net.sockets import step_timeout
from trioetcd.node.environment import Dialer
from trioetcd.node.identity.own_record import check_name, check_peer_urls
from trioetcd.node.identity.statement import Statement
from trioetcd.peer.calls.requests import get
from trioetcd.peer.errors import NETWORK_ERRORS
from trioetcd.peer.headers import PeerIdentity
from trioetcd.peer.identity.fetching import StatementFetcher
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import Member
from trioetcd.util.delays import DoublingDelay

TIMEOUT_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 2.0
RETRY_SECONDS_MAX: Final = 30.0


class OwnAddress:
    """Checks a starting member against its registered name and peer URLs."""

    def __init__(
        self,
        *,
        config: MemberConfig,
        machine: StateMachine,
        local: PeerIdentity,
        directory_id: int,
        dialer: Dialer,
        fetcher: StatementFetcher,
        log: Logger,
    ) -> None:
        self._config = config
        self._machine = machine
        self._local = local
        self._directory_id = directory_id
        self._dialer = dialer
        self._fetcher = fetcher
        self._log = log

    async def run(
        self, last_index: Callable[[], int], *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Check once before reporting readiness, then until this process answers. May raise `StartRefused`.

        `last_index` returns the end of this member's log.
        """
        members = self._machine.members.members()
        if (own := self._own()) is None:  # it is joining, and the cluster has just matched its flags
            task_status.started()
            return
        check_name(self._config, own, self._log)
        # A copy of a single-member cluster disturbs no other process.
        is_unique = len(members) == 1 or await self._answers(last_index())
        task_status.started()
        if len(members) > 1:
            await trio.sleep(RETRY_SECONDS)  # the cluster may have registered new URLs while this member was down
        check_peer_urls(self._config, self._own() or own, self._log)
        delay = DoublingDelay(RETRY_SECONDS, RETRY_SECONDS_MAX)
        while not (is_unique or await self._answers(last_index())):  # noqa: ASYNC110 # the original may start at any time
            await trio.sleep(delay.next_seconds())

    def _own(self) -> Member | None:
        return self._machine.members.get(self._local.member_id)

    async def _answers(self, last_index: int) -> bool:
        """Return whether this process answers at a registered URL, or raise `StartRefused` if a duplicate does."""
        own = self._own()
        for url in filter(is_peer_url, () if own is None else own.peer_urls):
            try:
                with step_timeout(TIMEOUT_SECONDS, "connecting"):
                    response = await get(self._dialer, url, "/version")
            except NETWORK_ERRORS:
                continue  # the member has moved, or cannot reach its own address
            if response.headers.get(b"x-process") == b"%x" % self._local.process:
                return True
            if (other := await self._fetcher.fetch(url)) is not None and self._is_original(other, last_index):
                refusal = advise(
                    f"member {self._local.member_id:x} is already running at {url}, so {self._config.data_dir} is a "
                    "copy of its data directory, or was created with its flags",
                    then(
                        ". ",
                        "To add a member, run ",
                        Command("trioetcd join", "OTHER-MEMBER-URL ..."),
                        " with a new --data-dir (and --wal-dir, if any)",
                    ),
                    then("; ", "to move this one, stop it there first"),
                )
                raise StartRefused(with_service_stop(refusal))
        return False

    def _is_original(self, other: Statement, last_index: int) -> bool:
        if (other.cluster_id, other.member_id) != (self._local.cluster_id, self._local.member_id):
            return False
        if other.process == self._local.process:  # the name has been corrected since the first request
            return False
        own = self._machine.lineage.record
        if own.origin and other.claim.origin:  # a forced copy keeps the directory ID
            return own.origin == other.claim.origin
        # Before the first election, no directory is recorded, so the peers would count the votes of both processes.
        # After a power failure, the origin may be among the entries that are not yet known to be committed.
        is_unelected = not own.origin and last_index == self._machine.applied.index
        return (is_unelected and own.seed == other.lineage.seed) or other.directory_id in (0, self._directory_id)
