"""Connection pooling and protocol negotiation for one endpoint.

    gRPC    one shared connection, opened in its own task so that cancelling one caller does not affect others
    JSON    one connection per concurrent call, pooled for reuse

HTTP/2 is tried first. Over TLS it is negotiated with ALPN. Over plaintext, an HTTP/2 server sends its preface before
any request, while other servers close the connection or respond in HTTP/1.1. The link then falls back to JSON.

An endpoint may stand for several members, as a TCP balancer or a name with several addresses does. Only a new
connection can then reach another member, so `reconnect_if_failed` replaces the connections.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import TYPE_CHECKING, Any, Final, Literal, cast

import trio

from trioetcd.api import messages as m
from trioetcd.client.blocks import Tasks
from trioetcd.client.errors import EtcdError, ProtocolError
from trioetcd.client.transport import BROKEN, CannotConnect, Messages, NoGrpc, ServerGone, ServerSilent, Untouched
from trioetcd.client.transport.addresses import Addresses
from trioetcd.client.transport.contact import Contact
from trioetcd.client.transport.endpoints import Endpoint, OpenStream
from trioetcd.client.transport.failures import FAILURES, blames_endpoint
from trioetcd.client.transport.grpc_transport import GrpcConnection
from trioetcd.client.transport.methods import Method
from trioetcd.client.transport.scheme import WrongScheme, refuse_wrong_scheme
from trioetcd.client.transport.silence import Expectation, SilenceWatch
from trioetcd.delays import DoublingDelay

if TYPE_CHECKING:
    from trioetcd.client.transport.grpc_watches import OneWatch, OpenMessages
    from trioetcd.client.transport.json_transport import JsonConnection

Transport = Literal["auto", "grpc", "json"]

IDLE_SECONDS_MAX: Final = 60.0
"""The maximum idle time of a pooled connection. Some servers and proxies close idle connections after 60 s."""

_REPLACE_SECONDS: Final = (1.0, 16.0)
"""The least time between replacements of open connections. It grows, because handshakes add to an overload."""
_RETIRED_MAX: Final = 8
"""Long streams keep replaced connections open."""

_CANNOT_CONNECT: Final = (OSError, trio.BrokenResourceError, trio.TooSlowError)
_MAYBE_REJECTED: Final = "if the server rejected our certificate, its log has the reason"
"""Servers check CRLs after the TLS handshake, and then close the connection without an alert."""


class Unresponsive(CannotConnect):
    """The server accepts connections but does not respond. It is frozen, or is waiting for a quorum at startup."""


class _Dial:
    """A pending connection attempt, shared by all calls that need it."""

    def __init__(self) -> None:
        self.done = trio.Event()
        self.error: Exception | None = None


class Link:
    """The connections to one endpoint."""

    def __init__(
        self,
        endpoint: Endpoint,
        *,
        open_stream: OpenStream,
        open_grpc: OpenStream,
        addresses: Addresses,
        dial_seconds: float,
        transport: Transport,
        json_calls: trio.CapacityLimiter,
        tasks: Tasks,
    ) -> None:
        self.endpoint = endpoint
        self.contact = Contact(endpoint.url)
        self._open_stream = open_stream
        self._open_grpc = open_grpc
        self._addresses = addresses
        self._dial_seconds = dial_seconds
        self._transport = transport
        self._json_calls = json_calls
        self._json_renewals = trio.CapacityLimiter(json_calls.total_tokens)  # they must not wait behind slow calls
        self._tasks = tasks
        self._has_grpc = transport != "json"
        self._grpc: GrpcConnection | None = None
        self._dial: _Dial | None = None
        self._kept: list[JsonConnection] = []
        self._has_responded = False  # the server has responded over HTTP/1.1 since the last failure
        self._silence = SilenceWatch(self._is_alive, tasks)
        self._retired: list[GrpcConnection] = []
        self._generation = 0
        self._must_replace_pool = False
        self._replace_delay = DoublingDelay(*_REPLACE_SECONDS)
        self._may_replace_at = -math.inf
        self.reconnected_at = -math.inf
        """The failure of a request that started earlier says nothing about the current connections."""
        self.closed = False

    @property
    def shared(self) -> GrpcConnection | None:
        """The gRPC connection, if it is open and accepts new calls."""
        connection = self._grpc
        return connection if connection is not None and connection.usable else None

    async def call(self, method: Method, request: object, token: str | None, *, repeatable: bool) -> Any:
        """Send a unary request. A read that fails on a reused connection is retried on a new one.

        Raises `CannotConnect` or `Untouched` if the request was not processed, an error listed in `BROKEN` if it may
        have been processed, and `EtcdError` if the server rejected it.
        """
        try:
            response = await self._call(method, request, token, repeatable=repeatable)
        except Exception as error:
            self.note_error(error)
            raise
        self.contact.served()
        return response

    def note_error(self, error: Exception) -> None:
        """Record what an error reveals about the endpoint."""
        self._doubt_fallback(error)
        if not blames_endpoint(error):
            if isinstance(error, EtcdError):
                self.contact.served()
        elif not (self.closed or isinstance(error, Untouched)):
            is_stream_reset = self.shared is not None and not isinstance(error, EtcdError)
            self.contact.failed(reason_of(error), needs_reconnect=not is_stream_reset)

    def reconnect_if_failed(self) -> None:
        """If the endpoint has not responded since a failure, send further calls on new connections.

        Calls in progress finish on the old ones. See also `_settle_replacement` and `_replace_pool`.
        """
        if not self.contact.needs_reconnect:
            return
        now = self.reconnected_at = trio.current_time()
        self._addresses.avoid(self.endpoint.host, self.endpoint.port)
        self._retired = [connection for connection in self._retired if connection.is_busy]
        shared = self.shared
        if not (shared or self._kept) or now < self._may_replace_at or len(self._retired) >= _RETIRED_MAX:
            return
        if now > self._may_replace_at + _REPLACE_SECONDS[1]:
            self._replace_delay.reset()
        self._may_replace_at = now + self._replace_delay.next_seconds()
        self._must_replace_pool = bool(self._kept)
        if shared is not None:
            shared.set_aside()

    def _settle_replacement(self, old: GrpcConnection, dial: _Dial) -> None:
        """Retire the old connection if the dial opened a new one. Otherwise it may be the only way to the server.

        A dial can fail for many reasons that do not affect open connections, such as an expired certificate. Only a
        timeout suggests a frozen server, to which no write should be sent.
        """
        if self._grpc is not old:
            old.retire()
            self._retired.append(old)
        elif old.use_again(must_respond=isinstance(dial.error, trio.TooSlowError)):
            self._has_grpc, dial.error = True, None

    async def _call(self, method: Method, request: object, token: str | None, *, repeatable: bool) -> Any:
        while self._has_grpc and (taken := await self._take_grpc()) is not None:
            connection, was_kept = taken
            try:
                return await connection.call(method, request, token)
            except NoGrpc as error:
                self._note_no_grpc(error)
            except Untouched as error:
                if connection.usable or not was_kept:  # not a stale connection: the server refused this stream
                    raise CannotConnect(str(error)) from error
            except BROKEN:
                if connection.usable or not (repeatable and was_kept):
                    raise
        self._raise_if_closed()
        async with self._json_renewals if isinstance(request, m.LeaseKeepAliveRequest) else self._json_calls:
            return await self._call_json(method, request, token, repeatable=repeatable)

    async def _call_json(self, method: Method, request: object, token: str | None, *, repeatable: bool) -> Any:
        connection, was_kept = await self._take_json(must_greet=not repeatable)
        try:
            with self._silence.wait():
                return await connection.call(method, request, token)
        except ServerSilent:
            raise
        except BROKEN as error:
            if self.endpoint.tls and not self._has_responded:
                error.add_note(_MAYBE_REJECTED)
            self._has_responded = False
            if not (was_kept and repeatable):
                raise
        finally:
            await self._put_back(connection)
        connection = await self._dial_json()
        try:
            with self._silence.wait():
                return await connection.call(method, request, token)
        finally:
            await self._put_back(connection)

    @asynccontextmanager
    async def stream(self, method: Method, request: object, token: str | None) -> AsyncIterator[LinkStream]:
        """Open a response stream for the duration of the block. Over JSON, it uses a dedicated connection."""
        connection = None
        try:
            connection = await self._take_for_stream()
            silence = None if isinstance(connection, GrpcConnection) else self._silence
            async with connection.stream(method, request, token) as messages:
                with closing(LinkStream(messages, self.contact, silence)) as watched:
                    yield watched
        except NoGrpc as error:
            self._note_no_grpc(error)
            raise
        except FAILURES as error:
            self._doubt_fallback(error)
            if blames_endpoint(error):
                self.note_error(error)
            raise
        finally:
            if connection is not None and not isinstance(connection, GrpcConnection):
                await connection.discard()

    async def _take_for_stream(self) -> GrpcConnection | JsonConnection:
        if self._has_grpc and (taken := await self._take_grpc()) is not None:
            return taken[0]
        self._raise_if_closed()
        return (await self._take_json())[0]

    async def aclose(self) -> None:
        """Close the pooled JSON connections. gRPC connections close when their tasks are cancelled."""
        self.closed = True
        while self._kept:
            await self._kept.pop().discard()

    # -- gRPC

    async def _take_grpc(self) -> tuple[GrpcConnection, bool] | None:
        """Return the gRPC connection and whether it is reused, or None if the endpoint does not support gRPC."""
        connection = self._grpc
        if connection is not None and connection.usable:
            return connection, True
        self._raise_if_closed()
        if self._dial is None:
            self._dial = _Dial()
            self._tasks.start_soon(self._dial_grpc, self._dial)
        dial = self._dial
        await dial.done.wait()
        if isinstance(dial.error, _CANNOT_CONNECT):
            raise CannotConnect(reason_of(dial.error)) from dial.error
        if dial.error is not None:
            raise dial.error
        return None if self._grpc is None or not self._has_grpc else (self._grpc, False)

    async def _dial_grpc(self, dial: _Dial) -> None:
        connection: GrpcConnection | None = None
        old = self._grpc if self._grpc is not None and self._grpc.is_set_aside else None
        try:
            with trio.fail_after(self._dial_seconds):
                stream = await self._open_grpc(self.endpoint)
                if self.endpoint.tls and getattr(stream, "protocol", None) != "h2":
                    spare = self._speak_json(stream)
                    await (self._put_back(spare) if old is None else spare.discard())  # calls return to `old`
                    raise NoGrpc("the server chose HTTP/1.1")
                scheme = "https" if self.endpoint.tls else "http"
                connection = GrpcConnection(
                    stream, scheme=scheme, authority=self.endpoint.authority, on_data=self.contact.heard
                )
                await self._tasks.start(connection.run)
                self._grpc = connection
        except NoGrpc as error:
            self._has_responded = False
            try:
                if connection is not None and connection.is_silent and self.endpoint.tls:
                    error.add_note(_MAYBE_REJECTED)
                elif connection is not None and (connection.is_silent or self._transport == "grpc"):
                    await self._refuse_wrong_scheme()  # otherwise the JSON fallback detects a wrong scheme
                if connection is not None and connection.is_silent and self._transport == "grpc":
                    raise CannotConnect(f"the server is down or does not serve gRPC: {reason_of(error)}") from None
                self._note_no_grpc(error)
            except CannotConnect as failure:
                dial.error = failure
        except ConnectionResetError as error:
            dial.error = error
            try:
                await self._refuse_wrong_scheme()
            except CannotConnect as failure:
                dial.error = failure
        except Exception as error:  # noqa: BLE001 # re-raised in the waiting calls
            dial.error = error
        finally:
            if old is not None:
                self._settle_replacement(old, dial)
            self._dial = None
            dial.done.set()

    def _note_no_grpc(self, error: NoGrpc) -> None:
        if self._transport == "grpc":
            raise CannotConnect(f"the server does not serve gRPC: {reason_of(error)}") from error
        self._has_grpc = False

    def _doubt_fallback(self, error: Exception) -> None:
        """Negotiate again if the endpoint has no gateway. A balancer may only have given gRPC to a dead member."""
        if isinstance(error, ProtocolError):
            self._has_grpc = self._transport != "json"

    # -- JSON

    async def _take_json(self, *, must_greet: bool = False) -> tuple[JsonConnection, bool]:
        """Return a connection, and whether it is reused."""
        if self._must_replace_pool:
            self._must_replace_pool = False  # other calls keep using the pool, in case no new connection opens
            return await self._replace_pool()
        kept = await self._take_kept()
        return kept or await self._dial_json(must_greet=must_greet), kept is not None

    async def _replace_pool(self) -> tuple[JsonConnection, bool]:
        """Retire the pool if a new connection responds. Otherwise return to it, as `_settle_replacement` does."""
        try:
            connection = await self._dial_json(must_greet=True)
        except CannotConnect as error:
            kept = await self._take_kept()
            if kept is not None and isinstance(error.__cause__, trio.TooSlowError):
                try:
                    kept = await self._greet(kept)
                except Unresponsive:
                    await self._retire_pool()  # the server is frozen, so no write may be sent on the others either
                    raise
            if kept is None:
                raise
            self._has_grpc = False
            return kept, True
        await self._retire_pool()
        connection.generation = self._generation
        return connection, False

    async def _retire_pool(self) -> None:
        """Close the idle connections now, because they count against a member's limit, and the others after use."""
        self._generation += 1
        idle, self._kept = self._kept, []
        for connection in idle:
            await connection.discard()

    async def _take_kept(self) -> JsonConnection | None:
        """Return a reusable connection from the pool, closing any stale ones."""
        while self._kept:
            connection = self._kept.pop()
            if trio.current_time() - connection.since < IDLE_SECONDS_MAX and self._is_current(connection):
                return connection
            await connection.discard()
        return None

    async def _dial_json(self, *, must_greet: bool = False) -> JsonConnection:
        """Open a connection. Before the first call and before a write, check that a server responds on it.

        A frozen server and a TCP proxy in front of a dead one both accept connections. A write sent there could not be
        retried at another endpoint.
        """
        connection = await self._open_json()
        if self._has_responded and not must_greet:
            return connection
        return await self._greet(connection, is_new=True) or await self._open_json()

    async def _greet(self, connection: JsonConnection, *, is_new: bool = False) -> JsonConnection | None:
        """Probe the server, and return the connection if it is still reusable. Raises CannotConnect."""
        is_usable = False
        try:
            with trio.fail_after(self._dial_seconds):
                await connection.greet()
            is_usable = connection.reusable
        except trio.TooSlowError as error:
            raise Unresponsive("the server accepts connections but does not respond") from error
        except BROKEN as error:
            if not is_new:
                return None
            self._has_grpc = self._transport != "json"  # a closed connection says nothing about gRPC support
            if self.endpoint.tls:
                error.add_note(_MAYBE_REJECTED)
            elif isinstance(error, ServerGone):
                await self._refuse_wrong_scheme()
                error.add_note("if the server uses TLS, use https://")
            raise CannotConnect(reason_of(error)) from error
        finally:
            if not is_usable:
                await connection.discard()
        self._has_responded = True
        self.contact.heard()
        return connection if is_usable else None

    async def _is_alive(self) -> bool:
        """Return False if a probe times out. A server that refuses connections may still finish its pending calls."""
        self._has_responded = False
        kept = await self._take_kept()
        try:
            await self._put_back((kept and await self._greet(kept)) or await self._dial_json())
        except CannotConnect as error:
            return not isinstance(error.__cause__, trio.TooSlowError)
        return True

    async def _open_json(self) -> JsonConnection:
        self._raise_if_closed()
        try:
            with trio.fail_after(self._dial_seconds):
                stream = await self._open_stream(self.endpoint)
        except _CANNOT_CONNECT as error:
            self._has_grpc = self._transport != "json"  # negotiate again, because the server may be replaced
            if isinstance(error, ConnectionResetError):
                await self._refuse_wrong_scheme()
            raise CannotConnect(reason_of(error)) from error
        return self._speak_json(stream)

    def _speak_json(self, stream: trio.abc.Stream) -> JsonConnection:
        from trioetcd.client.transport.json_transport import JsonConnection  # noqa: PLC0415 # only needed without gRPC

        return JsonConnection(stream, authority=self.endpoint.authority, generation=self._generation)

    def _is_current(self, connection: JsonConnection) -> bool:
        return connection.generation == self._generation and connection.reusable

    async def _refuse_wrong_scheme(self) -> None:
        """Raise CannotConnect if the URL's scheme does not match the server's use of TLS."""
        try:
            await refuse_wrong_scheme(self.endpoint, self._open_stream, seconds=self._dial_seconds)
        except WrongScheme as error:
            raise CannotConnect(str(error)) from error

    async def _put_back(self, connection: JsonConnection) -> None:
        if self._is_current(connection) and not self.closed and self._transport != "grpc":
            self._kept.append(connection)
        else:
            await connection.discard()

    def _raise_if_closed(self) -> None:
        if self.closed:
            raise CannotConnect("this client was closed")


class LinkStream(Messages):
    """A response stream that records contact. With `silence`, it fails if the server becomes unresponsive."""

    def __init__(self, messages: Messages, contact: Contact, silence: SilenceWatch | None) -> None:
        self._messages = messages
        self._contact = contact
        self._silence = silence
        self._expectation: Expectation | None = None

    async def receive(self) -> Any:
        if self._silence is None:
            message = await self._messages.receive()
        else:
            self._expectation = self._expectation or self._silence.expect()
            with self._expectation.waiting():
                message = await self._messages.receive()
            self.close()
        if message is not None:
            self._contact.served()
        return message

    def leave(self) -> None:
        """Make a watch raise `Untouched` instead of waiting, so that it resumes at another endpoint."""
        error = Untouched("the client has left this endpoint, because it did not respond to a call")
        if self._silence is None:
            cast("OneWatch", self._messages).end(error)
        else:
            self._expectation = self._expectation or self._silence.expect()
            self._expectation.give_up(error)

    def close(self) -> None:
        """Stop expecting a message."""
        if self._silence is not None and self._expectation is not None:
            self._silence.forget(self._expectation)
            self._expectation = None

    def receive_backlog(self) -> list[Any]:
        return self._messages.receive_backlog()

    def send(self, request: object) -> None:
        """Send another request. Only a gRPC stream that is not shared supports this."""
        cast("OpenMessages", self._messages).send(request)

    @property
    def last_size(self) -> int:
        return cast("OpenMessages", self._messages).last_size


def reason_of(error: Exception) -> str:
    """Return an error's message, followed by its notes."""
    text = str(error) or ("timed out" if isinstance(error, trio.TooSlowError) else type(error).__name__)
    return "; ".join((text, *getattr(error, "__notes__", ())))
