"""Charges each call to its client, and refuses it if the client is blocked or over a limit.

    call                   blocked    calls per second    connections    watchers
    a lease renewal        yes
    a login [1]            yes        yes
    a new watcher          yes        yes                 yes            yes
    any other              yes        yes                 yes

[1] The default never refuses a login. Any login may be root's, because its name is only claimed.

A client that retries immediately would cost as much when refused as when served, so repeated refusals are delayed.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Final

import trio

from trioetcd.api.errors import ErrorKind
from trioetcd.fairness.clients import Clients
from trioetcd.fairness.flows import OWN, Client, Flow, OpenStream
from trioetcd.fairness.limits import Allowance
from trioetcd.node.auth.authenticator import Authenticator
from trioetcd.node.calls import CallContext, WouldBlock
from trioetcd.node.charges import Charges, Refused

LOGIN: Final = "Authenticate"
_RENEWAL: Final = "LeaseKeepAlive"
_WATCH: Final = "Watch"

PAUSE_SECONDS: Final = 0.5
"""The delay of a repeated refusal. It is shorter than an allowance takes to fill, so it costs a client no calls."""
PAUSED_BYTES_MAX: Final = 32 << 20
"""Further refusals are immediate while the delayed calls hold this much."""
_CALL_BYTES: Final = 8192  # for the task and its frames


class Limiter(Charges):
    """Identifies the client of each call, and enforces its allowance."""

    def __init__(self, *, clients: Clients, authenticator: Authenticator) -> None:
        self.clients: Final = clients
        self._authenticator = authenticator
        self._machine = authenticator.machine
        self._paused_bytes = 0

    def charge(
        self,
        name: str,
        context: CallContext,
        size_bytes: int,
        /,
        *,
        is_assigned: bool = False,
        is_watcher: bool = False,
    ) -> Client:
        """`is_assigned` is for the v2 API, which has its own users and has called `Clients.assign`."""
        client, auth = context.flow.client, self._machine.auth
        if (client.is_user or auth.enabled) and not is_assigned:
            # Verifying every call would cost a small one 7%. A limited client's expired token must be noticed, though.
            credentials = (context.token, context.certificate_user, auth.revision)
            if credentials != context.flow.credentials or client.allowance is not None or name == LOGIN:
                client = self._identify(name, context)
                context.flow.credentials = credentials if client.is_user else None
        client.calls[name] += 1
        client.received_bytes += size_bytes
        if client.allowance is not None:
            client.allowance.totals.calls += 1
            if not _is_allowed(client, client.allowance, name, context.flow, is_watcher=is_watcher):
                raise self._refusal(client, client.allowance, name, context, size_bytes)
        return client

    async def settle(self, name: str, context: CallContext, /) -> CallContext:
        authenticator = self._authenticator
        if name == LOGIN or not authenticator.is_on() or authenticator.is_known(context):
            return context
        await authenticator.wait_known(context)
        # The call is charged to its address if the token is still unknown, so the token must not become valid later.
        return context if authenticator.is_known(context) else context._replace(token="")

    def charge_watcher(self, context: CallContext, *, is_first: bool) -> None:
        """A stream's first watcher is part of the call that opened it. Otherwise a rate of 1 would allow no watch."""
        if not is_first:
            self.charge(_WATCH, context, 0, is_watcher=True)
            return
        client = self._identify(_WATCH, context)
        if client.allowance is not None and (client.is_blocked or _has_all_watchers(client, client.allowance)):
            raise self._refusal(client, client.allowance, _WATCH, context, 0)

    def watching(self, context: CallContext, count_watchers: Callable[[], int]) -> AbstractContextManager[None]:
        """During the block, count a stream's watchers for its client. The stream's transport ends it."""
        client = context.flow.address
        if context.flow is not OWN and (user := self._authenticator.verified_user(context)) is not None:
            client = self.clients.assign(context.flow, user.name, is_root=user.is_root)
        return client.streaming(OpenStream(count_watchers=count_watchers))

    def _identify(self, name: str, context: CallContext) -> Client:
        if context.flow is OWN:
            return OWN.client
        if name != LOGIN and self._machine.auth.enabled:
            if (user := self._authenticator.verified_user(context)) is not None:
                return self.clients.assign(context.flow, user.name, is_root=user.is_root)
            if not self._authenticator.is_known(context):
                raise WouldBlock("the entry that grants the token is not applied here yet")
        return self.clients.assign(context.flow, "")

    def _refusal(
        self, client: Client, allowance: Allowance, name: str, context: CallContext, size_bytes: int
    ) -> Refused:
        now = trio.current_time()
        is_repeated = now - client.refused_at < 2 * PAUSE_SECONDS
        client.refused_at = now
        client.refusals += 1
        allowance.totals.refusals += 1
        is_paused = is_repeated and self._paused_bytes < PAUSED_BYTES_MAX
        pause = partial(self._pause, size_bytes + _CALL_BYTES) if is_paused else None
        # An expired token counts against its address. Its user logs in again only if the error says so.
        has_invalid_token = context.token is not None and self._machine.auth.enabled and not client.is_user
        may_log_in = allowance.entry.kind == "default" or not allowance.entry.blocked
        if has_invalid_token and may_log_in and name != LOGIN:
            return Refused(pause, ErrorKind.INVALID_AUTH_TOKEN)
        return Refused(pause)

    async def _pause(self, size_bytes: int) -> None:
        if self._paused_bytes >= PAUSED_BYTES_MAX:
            return
        self._paused_bytes += size_bytes
        try:
            await trio.sleep(PAUSE_SECONDS)
        finally:
            self._paused_bytes -= size_bytes


def _has_all_watchers(client: Client, allowance: Allowance) -> bool:
    return allowance.entry.watchers is not None and client.watchers >= allowance.entry.watchers


def _is_allowed(client: Client, allowance: Allowance, name: str, flow: Flow, *, is_watcher: bool) -> bool:
    entry = allowance.entry
    if name == LOGIN and entry.kind == "default":
        return True
    if entry.blocked:
        return False
    if name == _RENEWAL:
        return True
    if name != LOGIN and flow.counted_for and not allowance.take_place(flow):  # a closed flow would never leave
        return False
    if is_watcher and _has_all_watchers(client, allowance):
        return False
    return allowance.take_call(trio.current_time())
