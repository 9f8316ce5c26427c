"""Sends calls to a working endpoint: failover, retries and auth tokens.

This module is the only place that decides which calls are retried:

    connecting failed, or the server        any call moves to the next endpoint, because no server processed it
    refused the stream
    no endpoint accepts connections         any call is retried for `retry_seconds`
    the connection broke after sending      reads are retried, first at the same endpoint if the connection was reused;
                                            a write raises Unavailable, because it may have been applied
    no endpoint agrees on TLS or gRPC       raises Unavailable immediately, with the reasons
    the server returned UNAVAILABLE         reads are retried for `retry_seconds`; a write raises the server's error
    the token is invalid or outdated        any call is sent once more with a new token, which one call requests
    auth is disabled                        calls carry no token until a server requires one

After a failure, or when a caller gives up waiting for a response, later calls start at the next endpoint.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple, Protocol, TypeVar

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import Code, ErrorKind
from trioetcd.client.backoff import Backoff
from trioetcd.client.blocks import HELD_LEASES
from trioetcd.client.endpoints import Endpoint, parse_endpoints
from trioetcd.client.errors import EtcdError, Unavailable
from trioetcd.client.link import CannotConnect, Link, SaysNothing, reason_of
from trioetcd.client.links import Links
from trioetcd.client.methods import METHODS, Method
from trioetcd.client.scheme import WrongScheme
from trioetcd.client.transport import BROKEN, Messages, NoGrpc, Untouched
from trioetcd.tls.reasons import TlsFailure

T = TypeVar("T")

_START_SECONDS: Final = 3.0
"""The time for which a restarted member waits for a quorum before it serves what needs none."""

_SUSPECT_SECONDS: Final = 0.04
"""A call that is cancelled after waiting this long counts against its endpoint, which may be frozen or partitioned."""

STALE_TOKEN: Final = (
    ErrorKind.INVALID_AUTH_TOKEN.message,
    ErrorKind.AUTH_OLD_REVISION.message,
    ErrorKind.USER_EMPTY.message,  # no token was sent, as auth was off when it was asked for
)
"""Errors after which the call succeeds with a new token."""

_AUTH_IS_OFF: Final = ErrorKind.AUTH_NOT_ENABLED.message


class Credentials(NamedTuple):
    """The user and password of a client."""

    user: str
    password: str

    @classmethod
    def of(cls, given: tuple[str, str]) -> Credentials:
        """Take them as a caller gives them. Raises TypeError for anything but a pair."""
        if isinstance(given, str) or len(given) != 2:  # without the value: it may hold a password
            raise TypeError("expected credentials as a pair: (user, password)")
        return cls(*given)


class Caller(Protocol):
    """Sends requests to a cluster: a `Channel`, or what changes them on their way to one."""

    def at(self, url: str) -> Caller:
        """The same for one endpoint alone."""
        ...

    async def call(self, request: object, response_type: type[T], *, repeatable: bool | None = None) -> T:
        """One call; `repeatable` says whether it may be sent twice, by default whether it only reads."""
        ...

    def stream(self, request: object) -> AbstractAsyncContextManager[Messages]:
        """A call whose answers stream during the block."""
        ...

    def retry_deadline(self) -> float:
        """The time, by Trio's clock, until which an attempt that begins now is repeated."""
        ...

    @property
    def endpoint_count(self) -> int:
        """Number of endpoints there are to try."""
        ...

    @property
    def has_credentials(self) -> bool:
        """True if a call gets a new token after one was refused."""
        ...

    def prefer_next(self) -> None:
        """Prefer the next endpoint, because the present one failed."""


class Session:
    """The token that all calls of a client carry. None: it has to be asked for; empty: auth is off."""

    def __init__(self, credentials: Credentials | None) -> None:
        self.credentials = credentials
        self.token: str | None = None if credentials is not None else ""

    def may_renew(self, token: str, error: EtcdError) -> bool:
        """True if an error means that `token` was refused and the next call gets another one."""
        if self.credentials is None or error.message not in STALE_TOKEN:
            return False
        if self.token == token:  # else another call has got a new one meanwhile
            self.token = None
        return True


class _Login:
    """A token that is being asked for, for all who wait for it."""

    def __init__(self) -> None:
        self.done = trio.Event()
        self.error: EtcdError | None = None


class Channel:
    """Calls to the servers behind `links`, the one that answered last first."""

    def __init__(
        self,
        *,
        links: Links,
        session: Session,
        retry_seconds: float,
        random: Random,
        methods: Mapping[type[Any], Method] = METHODS,
    ) -> None:
        self._links = links
        self._session = session
        self._retry_seconds = retry_seconds
        self._random = random
        self._methods = methods
        self._login: _Login | None = None  # the one under way

    def at(self, url: str) -> Channel:
        """The same for one endpoint alone. Raises ValueError for one that is not among those of the client."""
        return Channel(
            links=self._links.at(url), session=self._session, retry_seconds=self._retry_seconds, random=self._random
        )

    def with_token(self, token: str) -> Channel:
        """The same with a token that somebody else has got; empty is none."""
        session = Session(None)
        session.token = token
        return Channel(links=self._links, session=session, retry_seconds=self._retry_seconds, random=self._random)

    async def call(self, request: object, response_type: type[T], *, repeatable: bool | None = None) -> T:
        """One unary call. A cancelled write may or may not have happened."""
        for lease in HELD_LEASES.get():
            if lease.is_lost:
                lease.abandon()  # the next checkpoint, which precedes sending, raises Cancelled
        token = self._session.token
        if token is None:
            token = await self._get_token()
        method = self._methods[type(request)]
        may_repeat = method.repeatable if repeatable is None else repeatable
        try:
            preferred = self._links.preferred
            shared = preferred.shared
            if shared is not None:  # most calls end here; the rest looks for another way
                started_at = trio.current_time()
                try:
                    answer: T = await shared.call(method, request, token)
                    return answer
                except trio.Cancelled:
                    self._note_cancelled(preferred, started_at)
                    raise
                except (Untouched, *BROKEN, EtcdError) as error:
                    self._judge(preferred, error, [], repeatable=may_repeat)
            return await self._call(request, response_type, token, repeatable=may_repeat)
        except EtcdError as error:
            if not self._session.may_renew(token, error):
                raise
        return await self._call(request, response_type, await self._get_token(), repeatable=may_repeat)

    def forwarding(self, token: str, method: Method, request_type: type[Any]) -> Channel:
        """Return a channel on which the gRPC proxy forwards one RPC with its client's metadata."""
        session = Session(None)
        session.token = token
        return Channel(
            links=self._links,
            session=session,
            retry_seconds=0.0 if method.requires_leader else self._retry_seconds,  # such a client wants to fail fast
            random=self._random,
            methods={request_type: method},
        )

    @property
    def endpoints(self) -> list[Endpoint]:
        """The current endpoints, starting with the preferred one."""
        return [link.endpoint for link in self._links.in_order()]

    async def _get_token(self) -> str:
        """The token to send; if there is none, one call asks for it and the others wait."""
        session, deadline = self._session, self.retry_deadline()
        while session.token is None:
            login = self._login
            if login is None:
                await self._log_in()
                continue
            await login.done.wait()
            is_over = not isinstance(login.error, Unavailable) or trio.current_time() >= deadline
            if login.error is not None and is_over:  # else that call gave up: another one goes on
                raise login.error
        return session.token

    async def _log_in(self) -> None:
        credentials = self._session.credentials
        assert credentials is not None, "without credentials there is no token to ask for"
        request = m.AuthenticateRequest(name=credentials.user, password=credentials.password)
        login = self._login = _Login()
        try:
            self._session.token = (await self._call(request, m.AuthenticateResponse, "", repeatable=True)).token
        except EtcdError as error:
            if error.message != _AUTH_IS_OFF:
                login.error = error
                raise
            self._session.token = ""
        finally:
            self._login = None
            login.done.set()

    async def _call(self, request: object, response_type: type[T], token: str, *, repeatable: bool) -> T:
        try:
            return await self._try_endpoints(request, response_type, token, repeatable=repeatable)
        except _NobodyServes as error:
            failure = error
        backoff, deadline = Backoff(self._random), self.retry_deadline()
        if failure.may_be_starting:
            deadline = max(deadline, trio.current_time() + _START_SECONDS)
        while await backoff.wait_until(deadline) and not self._links.preferred.closed:
            try:
                return await self._try_endpoints(request, response_type, token, repeatable=repeatable)
            except _NobodyServes as error:
                failure = error
        raise Unavailable(failure.code, failure.message) from failure.__cause__

    async def _try_endpoints(self, request: object, response_type: type[T], token: str, *, repeatable: bool) -> T:
        """Ask each endpoint in turn. Raises `_NobodyServes` when the call may begin again."""
        method = self._methods[type(request)]
        failures: list[Exception] = []
        for link in self._links.in_order():
            started_at = trio.current_time()
            try:
                answer = await link.call(method, request, token, repeatable=repeatable)
            except trio.Cancelled:
                self._note_cancelled(link, started_at)
                raise
            except (CannotConnect, *BROKEN, EtcdError) as error:
                self._judge(link, error, failures, repeatable=repeatable)
                self._links.avoid(link)
                if link.closed:
                    break
            else:
                self._links.preferred = link
                assert isinstance(answer, response_type)
                return answer
        if all(_is_final(failure) for failure in failures):
            raise _unavailable("no endpoint could serve the request", failures) from failures[-1]
        raise _NobodyServes(failures) from failures[-1]

    def _note_cancelled(self, link: Link, started_at: float) -> None:
        if trio.current_time() - started_at >= _SUSPECT_SECONDS:
            self._links.avoid(link)

    def _judge(self, link: Link, error: Exception, failures: list[Exception], *, repeatable: bool) -> None:
        """Add a failure to those after which another endpoint may be asked; raise the others."""
        if isinstance(error, CannotConnect | Untouched):
            failures.append(_at(link, "cannot connect", error))
        elif isinstance(error, BROKEN):
            failures.append(_at(link, "the connection broke", error))
            if not repeatable:
                self._links.avoid(link)
                raise _unavailable("the request may or may not have taken effect", failures) from error
        elif isinstance(error, Unavailable):
            self._links.avoid(link)
            failures.append(error)
            if not repeatable:
                raise error
        else:
            self._links.preferred = link
            raise error

    @asynccontextmanager
    async def stream(self, request: object) -> AsyncIterator[Messages]:
        """A call whose answers stream, to the first endpoint that can be connected to.

        Raises Unavailable when there is none; what breaks later comes out as one of BROKEN. When the block raises that
        the token was refused, the next call gets another one.
        """
        token = await self._get_token()
        try:
            async with AsyncExitStack() as stack:
                messages = await self._open_stream(request, token, stack)
                if self._methods[type(request)].has_one_request:

                    async def open_again() -> Messages:
                        return await self._open_stream(request, await self._get_token(), stack)

                    messages = _Answers(messages, partial(self._session.may_renew, token), open_again)
                yield messages
        except EtcdError as error:
            self._session.may_renew(token, error)
            raise

    async def _open_stream(self, request: object, token: str, stack: AsyncExitStack) -> Messages:
        failures: list[Exception] = []
        for link in self._links.in_order():
            try:
                messages = await stack.enter_async_context(self._stream_at(link, request, token))
            except (CannotConnect, Untouched) as error:
                failures.append(_at(link, "cannot connect", error))
            else:
                self._links.preferred = link
                return messages
        raise _unavailable("no endpoint can be connected to", failures) from failures[-1]

    @asynccontextmanager
    async def _stream_at(self, link: Link, request: object, token: str) -> AsyncIterator[Messages]:
        started_at, is_open = trio.current_time(), False
        try:
            async with link.stream(self._methods[type(request)], request, token) as messages:
                is_open = True
                yield messages
        except (CannotConnect, Untouched, Unavailable, *BROKEN):
            self._links.avoid(link)
            raise
        except trio.Cancelled:
            # Cancellation is the normal end of a stream. `Watch` passes it on only while waiting to be created.
            if not is_open or isinstance(request, m.WatchRequest):
                self._note_cancelled(link, started_at)
            raise

    async def sync_endpoints(self) -> None:
        """Go on with the client URLs of the voting members, whichever endpoints there were before.

        Raises EtcdError when nobody tells them.
        """
        told = await self.call(m.MemberListRequest(linearizable=True), m.MemberListResponse)
        urls = [url for member in told.members if member.name and not member.isLearner for url in member.clientURLs]
        if urls:
            self._links.replace(parse_endpoints(urls))

    def retry_deadline(self) -> float:
        """The time, by Trio's clock, until which an attempt that begins now is repeated."""
        return trio.current_time() + self._retry_seconds

    @property
    def endpoint_count(self) -> int:
        """Number of endpoints there are to try."""
        return len(self._links)

    @property
    def has_credentials(self) -> bool:
        """True if a call gets a new token after one was refused."""
        return self._session.credentials is not None

    def prefer_next(self) -> None:
        """Prefer the next endpoint, because the present one failed."""
        self._links.prefer_next()


class _Answers:
    """The answers of a stream that is opened once more if its token was refused."""

    def __init__(
        self, messages: Messages, may_renew: Callable[[EtcdError], bool], open_again: Callable[[], Awaitable[Messages]]
    ) -> None:
        self._messages: Messages | None = messages
        self._may_renew = may_renew
        self._open_again = open_again
        self._may_repeat = True  # nothing has come, and it was opened once

    async def receive(self) -> Any:
        """The next message; None at the end."""
        if self._messages is None:
            self._messages = await self._open_again()
        try:
            message = await self._messages.receive()
        except EtcdError as error:
            if not self._may_repeat or not self._may_renew(error):
                raise
            self._messages, self._may_repeat = None, False
            return await self.receive()
        self._may_repeat = False
        return message


def _at(link: Link, what: str, cause: Exception) -> Exception:
    error = OSError(f"{link.endpoint.url}: {what}: {reason_of(cause)}")
    error.__cause__ = cause
    return error


def _is_final(failure: BaseException | None) -> bool:
    """True if the two sides do not agree on TLS, certificates or gRPC: trying again would not change that."""
    while failure is not None and not isinstance(failure, TlsFailure | WrongScheme | NoGrpc):
        failure = failure.__cause__
    return failure is not None


class _NobodyServes(Unavailable):
    """No endpoint processed the call: it may start again."""

    def __init__(self, failures: Sequence[Exception]) -> None:
        super().__init__(Code.UNAVAILABLE, _told("no endpoint could serve the request", failures))
        self.may_be_starting = any(isinstance(failure.__cause__, SaysNothing) for failure in failures)


def _unavailable(what: str, failures: Sequence[Exception]) -> Unavailable:
    return Unavailable(Code.UNAVAILABLE, _told(what, failures))


def _told(what: str, failures: Sequence[Exception]) -> str:
    return "; ".join([what, *(str(failure) for failure in failures)])
