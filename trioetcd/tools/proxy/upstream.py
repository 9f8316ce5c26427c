"""The cluster behind the proxy. Calls are forwarded with the client's own token and require-leader flag."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, aclosing
from http import HTTPStatus
from itertools import count
from random import Random
from typing import Any, Final, cast

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.api.services import RPCS, Rpc
from trioetcd.client import Client, EtcdError
from trioetcd.client.errors import error_of
from trioetcd.client.operations.lease import first_response
from trioetcd.client.operations.namespace import Namespace
from trioetcd.client.transport import BROKEN, CannotConnect, Untouched
from trioetcd.client.transport.channel import Caller, Channel, LimitedWait, is_refused_without_leader
from trioetcd.client.transport.dialer import reason_of
from trioetcd.client.transport.endpoints import OpenStream
from trioetcd.client.transport.failures import is_final
from trioetcd.client.transport.grpc_watches import OpenMessages
from trioetcd.client.transport.methods import METHODS
from trioetcd.log import Logger
from trioetcd.net.http11 import ClientConnection, HttpError
from trioetcd.node.calls import CallContext

RPC_BY_NAME: Final = {rpc.name: rpc for rpc in RPCS}
STREAM_ERRORS: Final = (EtcdError, CannotConnect, Untouched, *BROKEN)

_TIMEOUT_SECONDS: Final = 5.0
_TOKEN_BYTES_MAX: Final = 8192  # a JWT signed with RSA-4096 has about 1 KB


class Upstream:
    """Forwards calls over `channel`, which must use gRPC. `open_http` opens HTTP/1.1 connections to the same members.

    `namespace` is added to the keys of requests and removed from the keys of responses.
    """

    def __init__(self, channel: Channel, *, open_http: OpenStream, namespace: bytes, random: Random) -> None:
        self._channel = channel
        self._open_http = open_http
        self._prefix = namespace
        self.namespace = Namespace(channel, namespace) if namespace else None
        self.random = random
        self.client = Client(channel=self.namespace or channel, random=random)
        """The client for the proxy's own requests. It has no credentials."""
        self.header = m.ResponseHeader()
        """The header with the highest revision seen. It is ahead of a cluster that was restored from a backup."""

    @property
    def urls(self) -> list[str]:
        """The members' URLs, starting with the preferred one."""
        return [endpoint.url for endpoint in self._channel.endpoints]

    async def call(self, rpc: Rpc, request: object, context: CallContext) -> Any:
        """Forward a unary call. Raises `ApiError`."""
        try:
            response: Any = await self._caller(rpc, context).call(request, rpc.response)
        except EtcdError as error:
            raise to_api_error(error) from error
        self.observe(response.header)
        return response

    async def with_failover[T](self, send: Callable[[], Awaitable[T]], wait: LimitedWait, limit: trio.CancelScope) -> T:
        """Run `send`, and repeat it at the next member when `wait` gives up. For calls that no client can cancel.

        Raises the `ApiError` of the first attempt, or that of a repeat if every other attempt would get it too. A
        member may respond to pings only, so all attempts end with a timeout at the deadline of `limit`.
        """
        numbers = count()

        async def attempt() -> T:
            is_first = next(numbers) == 0
            try:
                return await send()
            except ApiError as error:
                if is_first or is_final(error_of(error.code, error.message)):
                    raise
                # This ends only the repeat. The first attempt is still pending, and may succeed.
                raise error_of(error.code, error.message) from error

        with limit:
            return await first_response(self._channel, attempt, wait, note=lambda _: None)
        raise ApiError.of(ErrorKind.TIMEOUT)

    async def stream(self, rpc: Rpc, request: object, context: CallContext) -> AsyncGenerator[object]:
        """Forward a server-streaming call. Raises `ApiError`."""
        try:
            async with self._caller(rpc, context).stream(request) as messages:
                while (message := await messages.receive()) is not None:
                    yield message
        except STREAM_ERRORS as error:
            raise to_api_error(error) from error

    def open_watch(self, url: str, context: CallContext) -> AbstractAsyncContextManager[OpenMessages]:
        """Open a watch stream to one member. The caller applies `namespace` and handles `STREAM_ERRORS`."""
        channel = _forwarding(self._channel.at(url), RPC_BY_NAME["Watch"], context)
        return cast("AbstractAsyncContextManager[OpenMessages]", channel.stream(m.WatchRequest()))

    def open_stream(self, rpc: Rpc, first: object, context: CallContext) -> AbstractAsyncContextManager[OpenMessages]:
        """Open a bidirectional stream to the first reachable member. The caller handles `STREAM_ERRORS`."""
        return cast("AbstractAsyncContextManager[OpenMessages]", _forwarding(self._channel, rpc, context).stream(first))

    def _caller(self, rpc: Rpc, context: CallContext) -> Caller:
        channel = _forwarding(self._channel, rpc, context)
        return Namespace(channel, self._prefix) if self._prefix else channel

    async def fetch_metrics(self) -> bytes:
        """Return `/metrics` of the first member that serves it. Raises `ApiError`."""
        failures = []
        for endpoint in self._channel.endpoints:
            try:
                with trio.fail_after(_TIMEOUT_SECONDS):
                    stream = await self._open_http(endpoint)
                    async with aclosing(ClientConnection(stream, host=endpoint.authority)) as connection:
                        response = await connection.request("GET", "/metrics")
            except (OSError, HttpError, trio.BrokenResourceError, trio.TooSlowError) as error:
                failures.append(f"{endpoint.url}: {reason_of(error)}")
                continue
            if response.status == HTTPStatus.OK:
                return response.body
            failures.append(f"{endpoint.url}: HTTP {response.status}")
        raise ApiError(Code.UNAVAILABLE, f"cannot fetch metrics from any member: {'; '.join(failures)}")

    async def follow_members(self, *, interval_seconds: float, log: Logger) -> None:
        """Refresh the endpoints from the member list periodically, until cancelled."""
        while True:
            await trio.sleep(interval_seconds)
            try:
                with trio.fail_after(_TIMEOUT_SECONDS):
                    await self._channel.sync_endpoints()
            except (EtcdError, trio.TooSlowError) as error:
                log.warning("failed to sync endpoints", error=str(error) or "timed out")

    def observe(self, header: m.ResponseHeader | None) -> None:
        """Record a header that is about to be sent to a client."""
        if header is not None and header.revision >= self.header.revision:
            self.header = header


def _forwarding(channel: Channel, rpc: Rpc, context: CallContext) -> Channel:
    method = METHODS[rpc.request]._replace(
        grpc_path=rpc.grpc_path, requires_leader=context.require_leader, shares_stream=False
    )
    token = context.token or ""
    if len(token) > _TOKEN_BYTES_MAX or not (token.isascii() and token.isprintable()):
        # A malformed header could make the member close the connection that all clients share. The member still
        # decides the call, because it ignores tokens while auth is disabled.
        token = "invalid"  # noqa: S105 # not a credential
    return channel.forwarding(token, method, rpc.request)


def to_api_error(error: Exception) -> ApiError:
    """Translate an upstream failure. A member's message is kept verbatim, because clients match on it."""
    if not isinstance(error, EtcdError):
        return ApiError(Code.UNAVAILABLE, f"grpc-proxy: lost the connection to the member: {error}")
    if is_refused_without_leader(error):  # the other members are probably down, which is the usual cause
        return ApiError.of(ErrorKind.NO_LEADER)
    original = error.__cause__ if isinstance(error.__cause__, EtcdError) else error
    return ApiError(Code(original.code), original.message)
