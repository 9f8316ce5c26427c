"""Finds the user of a call by its token, and checks permissions, both against this member's present state."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.auth.tokens import TokenProvider
from trioetcd.node.calls import CallContext
from trioetcd.raft.types import make
from trioetcd.storage.auth.access import NOBODY, AuthInfo
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.requests import RaftRequest

WaitApplied = Callable[[int], Awaitable[None]]


class Authenticator:
    """Identifies callers by token and asks the auth store for permission. While auth is off, tokens are ignored."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        tokens: TokenProvider,
        wait_applied: WaitApplied,
        timeout_seconds: float,
    ) -> None:
        self.machine: Final = machine
        self._tokens: Final = tokens
        self._wait_applied = wait_applied
        self._timeout_seconds = timeout_seconds
        auth = machine.auth  # its successors take over what stands here
        auth.on_token_granted = tokens.keep
        auth.on_user_changed = tokens.drop_user
        auth.on_disabled = tokens.drop_all

    def is_on(self) -> bool:
        """True if auth is on."""
        return self.machine.auth.enabled

    def request(self, op: object, context: CallContext) -> RaftRequest:
        """A request for the log, with its user: permission is checked at apply. Raises INVALID_AUTH_TOKEN."""
        if not self.machine.auth.enabled:
            return make(RaftRequest, (op, "", 0))
        return RaftRequest(op, *self.identify(context))

    def identify(self, context: CallContext) -> AuthInfo:
        """The user of a call; `NOBODY` without a token, and while auth is off. Raises INVALID_AUTH_TOKEN."""
        auth = self.machine.auth
        if not auth.enabled:
            return NOBODY
        if context.user is not None:
            return AuthInfo(context.user, auth.revision)
        if context.token is None:
            return AuthInfo(context.certificate_user, auth.revision) if context.certificate_user else NOBODY
        info = self._tokens.find(context.token, auth.revision)
        if info is None:
            raise ApiError.of(ErrorKind.INVALID_AUTH_TOKEN)
        return info

    def settle(self, context: CallContext) -> CallContext:
        """The context of a call that goes on when its token has expired: what its user may do is asked as ever.

        A token of another revision stays what it is, and is refused for that. Raises INVALID_AUTH_TOKEN.
        """
        info = self.identify(context)
        is_current = info.revision == self.machine.auth.revision
        return context._replace(user=info.username) if is_current else context

    def check(self, context: CallContext, op: object) -> None:
        """Raise `ApiError` unless the caller has permission: `op` is a request, or the message of a read."""
        if self.machine.auth.enabled:
            self.machine.auth.check_op(self.identify(context), op)

    def check_read(self, context: CallContext, op: object) -> None:
        """As `check`, for a read of keys. To be asked with no wait between it and the reading.

        A signed token of another revision than this member's is refused, also of a later one: what it may read here is
        not known yet. The rule is etcd's.
        """
        auth = self.machine.auth
        if auth.enabled:
            info = self.identify(context)
            auth.check_op(info, op)
            if info.revision != auth.revision and info is not NOBODY:
                raise ApiError.of(ErrorKind.AUTH_OLD_REVISION)

    def check_user(self, context: CallContext) -> None:
        """Raise `ApiError` unless the call comes from a user, any user."""
        if self.machine.auth.enabled:
            self.machine.auth.check_user(self.identify(context))

    def check_root(self, context: CallContext) -> None:
        """Raise `ApiError` unless a user with the root role asks."""
        if self.machine.auth.enabled:
            self.machine.auth.check_root(self.identify(context))

    def is_known(self, context: CallContext) -> bool:
        """True if `wait_known` has nothing to wait for."""
        return context.token is None or self._tokens.awaited_index(context.token) <= self.machine.applied.index

    async def wait_known(self, context: CallContext) -> None:
        """Wait until this member has applied the entry that granted the token: so a new token works on all members.

        Waits no longer than the request timeout. The token itself is checked later, not here.
        """
        if context.token is not None and self.is_on() and not self.is_known(context):
            with trio.move_on_after(self._timeout_seconds):
                await self._wait_applied(self._tokens.awaited_index(context.token))
