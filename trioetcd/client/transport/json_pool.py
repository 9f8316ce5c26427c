"""The JSON connections to one endpoint: one per concurrent call or stream, pooled for reuse.

Behind a balancer, they may lead to different members. The pool therefore remembers the members at which calls have
failed, and a trial (see `trial`) probes a connection to one of them.
"""

from __future__ import annotations  # noqa: TID251 # annotations name types that only checkers import

import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

import trio

from trioetcd.client.blocks import Tasks
from trioetcd.client.errors import EtcdError
from trioetcd.client.transport import BROKEN, CannotConnect, Messages, ServerGone, ServerSilent, Unresponsive
from trioetcd.client.transport.contact import Contact
from trioetcd.client.transport.dialer import CANNOT_CONNECT, MAYBE_REJECTED, Dialer, reason_of
from trioetcd.client.transport.failures import blames_endpoint, is_final
from trioetcd.client.transport.methods import Method
from trioetcd.client.transport.probe import Send, member_of
from trioetcd.client.transport.silence import SilenceWatch, transfer_seconds
from trioetcd.client.transport.trial import Movable

if TYPE_CHECKING:
    from trioetcd.client.transport.json_transport import JsonConnection

IDLE_SECONDS_MAX: Final = 60.0
"""The maximum idle time of a pooled connection. Some servers and proxies close idle connections after 60 s."""
_LEND_SECONDS: Final = 0.1
"""How long a call waits for a probe that has taken the last idle connection to a member. Others may not work."""
_QUIET_SECONDS: Final = 10.0
"""After this long without a call, the checks of watches may use the pool, which saves them a handshake."""
_KEPT_MAX: Final = 8
"""Checks of watches do not grow the pool beyond this. Behind some balancers, each one needs a new connection."""


class JsonPool:
    """Calls `on_unreachable` if a dial fails while no other connection is left."""

    def __init__(self, dialer: Dialer, contact: Contact, tasks: Tasks, on_unreachable: Callable[[], None]) -> None:
        self._dialer = dialer
        self._contact = contact
        self._on_unreachable = on_unreachable
        self._idle: list[JsonConnection] = []  # the last one is used first
        self._calling: set[JsonConnection] = set()
        self._streaming: set[JsonConnection] = set()
        self._called_at = self._served_at = -math.inf
        self._generation = 0
        self._failed: set[int] = set()  # the members of the calls that have failed since the latest probe
        self._has_failed = False
        self._probed: trio.Event | None = None  # the end of the latest probe on a connection that was idle
        self._is_closed = False
        self.silence = SilenceWatch(self._is_alive, contact, tasks)
        self.has_responded = False
        """True if the server has responded over HTTP/1.1 since the last failure."""

    async def call(
        self, method: Method, request: object, token: str | None, *, repeatable: bool, movable: Movable | None
    ) -> Any:
        """Send a unary request. A read that fails on a reused connection is retried on a new one."""
        if self._probed is not None and not (self._probed.is_set() or any(one.member_id for one in self._idle)):
            with trio.move_on_after(_LEND_SECONDS):
                await self._probed.wait()
        idle = await self._take_idle()
        connection = idle or await self._dial(must_greet=not repeatable)
        if movable is not None:
            movable.member_id = connection.member_id
        try:
            return await self._call_on(connection, method, request, token)
        except ServerSilent:
            raise
        except BROKEN as error:
            if self._dialer.endpoint.tls and not self.has_responded:
                error.add_note(MAYBE_REJECTED)
            self.has_responded = False
            if not (idle and repeatable):
                raise
        return await self._call_on(await self._dial(), method, request, token)

    @asynccontextmanager
    async def stream(self, method: Method, request: object, token: str | None) -> AsyncIterator[Messages]:
        """Open a response stream on a connection of its own. At a frozen member, it would wait without a deadline."""
        connection = await self._take_idle() or await self._dial(must_greet=self._has_failed)
        self._streaming.add(connection)
        try:
            async with connection.stream(method, request, token) as messages:
                yield messages
        finally:
            self._streaming.remove(connection)
            await connection.discard()

    async def add(self, stream: trio.abc.Stream) -> None:
        """Keep a stream on which the server has chosen HTTP/1.1."""
        await self._put_back(self._wrap(stream))

    async def aclose(self) -> None:
        self._is_closed = True
        await self.replace(None, is_needed=True)

    # -- as the incumbent of a trial

    @property
    def is_open(self) -> bool:
        return bool(self._idle)

    def take_progress(self) -> bool:
        return False  # an HTTP/1.1 connection carries nothing but the probe

    def may_serve(self, member_id: int) -> bool:
        suspects = self._suspects()
        return not suspects or not suspects.isdisjoint((0, member_id))

    def _suspects(self) -> set[int]:
        """Include the calls in progress, because a renewal or a login stays pending after it has stalled."""
        return self._failed | {connection.member_id for connection in self._calling}

    async def send_probe(self, method: Method, request: object, token: str | None) -> Any:
        suspects, self._failed = self._suspects() - {0}, set()
        self._idle.sort(key=lambda connection: connection.member_id in suspects)
        idle, probed = await self._take_idle(), trio.Event()
        connection = idle or await self._open()
        self._probed = None if idle is None else probed
        try:
            return await self._call_on(connection, method, request, token)
        except trio.Cancelled, ServerSilent:  # no write may be sent on the member's other connections either
            await self.avoid_member(connection.member_id)
            raise
        finally:
            probed.set()

    async def dial_challenger(self) -> JsonConnection:
        self._dialer.avoid_address()
        return await self._open()

    async def replace(self, challenger: JsonConnection | None, *, is_needed: bool) -> None:  # noqa: ARG002 # always cheap
        """Close the idle connections now, because they count against a member's limit, and the others after use."""
        self._generation += 1
        unwanted, self._idle = self._idle, []
        if challenger is not None:
            challenger.generation = self._generation
            await self._put_back(challenger)
        for connection in unwanted:
            await connection.discard()

    # -- as the route of watches

    is_replaced = False
    burst_max = 8  # each probe needs a connection

    @asynccontextmanager
    async def open_check(self, member_id: int) -> AsyncIterator[Send]:
        """While calls need the pool, use a separate connection. Otherwise, keep one that leads to this member."""

        def may_lead_there(connection: JsonConnection) -> bool:
            return not member_id or connection.member_id in (0, member_id)

        connection = idle = await self._take_idle(may_lead_there) if self._is_quiet else None
        has_responded = False

        async def send(method: Method, request: object, token: str | None) -> Any:
            nonlocal connection, has_responded
            if connection is None or not connection.reusable:
                if connection is not None:
                    await connection.discard()
                connection = await self._open()
            try:
                response = await connection.call(method, request, token)
            except EtcdError as error:
                is_from_proxy = blames_endpoint(error) and not error.message.startswith("etcdserver:")
                if is_from_proxy and trio.current_time() - self._served_at < _QUIET_SECONDS:
                    raise CannotConnect(error.message) from error  # it fails only new connections
                raise
            connection.member_id, has_responded = member_of(response), True
            return response

        try:
            yield send
        finally:
            if connection is not None:
                is_useful = has_responded and may_lead_there(connection) and len(self._idle) < _KEPT_MAX
                is_wanted = connection is idle or (is_useful and self._is_quiet)
                await (self._put_back(connection) if is_wanted else connection.discard())

    @property
    def _is_quiet(self) -> bool:
        return not self._calling and trio.current_time() - self._called_at > _QUIET_SECONDS

    async def avoid_member(self, member_id: int) -> None:
        unwanted = [connection for connection in self._idle if connection.member_id == member_id]
        self._idle = [connection for connection in self._idle if connection not in unwanted]
        for connection in unwanted:
            await connection.discard()

    def measure_progress(self) -> Callable[[], bool]:
        return lambda: self._transfer_seconds() > 0

    def _transfer_seconds(self) -> float:
        return transfer_seconds(sum(one.transfer_bytes for one in self._calling | self._streaming))

    # -- connections

    async def _call_on(self, connection: JsonConnection, method: Method, request: object, token: str | None) -> Any:
        is_last_resort = False
        self._calling.add(connection)
        self._called_at = trio.current_time()
        try:
            with self.silence.wait():
                response = await connection.call(method, request, token)
            connection.member_id, self._served_at = member_of(response), trio.current_time()
            return response
        except BaseException as error:
            has_failed = isinstance(error, trio.Cancelled) or not is_final(error)
            is_last_resort = has_failed or not connection.member_id  # it may never have reached a member
            if has_failed and connection.generation == self._generation:
                self._failed.add(connection.member_id)
                self._has_failed = True
            raise
        finally:
            self._calling.remove(connection)
            await self._put_back(connection, is_last_resort=is_last_resort)

    async def _take_idle(self, is_suitable: Callable[[JsonConnection], bool] | None = None) -> JsonConnection | None:
        """Return a reusable connection, closing any stale ones."""
        while (connection := next(filter(is_suitable, reversed(self._idle)), None)) is not None:
            self._idle.remove(connection)
            if trio.current_time() - connection.since < IDLE_SECONDS_MAX and connection.reusable:
                return connection
            await connection.discard()
        return None

    async def _put_back(self, connection: JsonConnection, *, is_last_resort: bool = False) -> None:
        if connection.generation == self._generation and connection.reusable and not self._is_closed:
            self._idle.insert(0 if is_last_resort else len(self._idle), connection)
        else:
            await connection.discard()

    async def _dial(self, *, must_greet: bool = False, extra_seconds: float = 0) -> JsonConnection:
        """Open a connection. Before the first call and before a write, check that a server responds on it.

        A frozen server and a TCP proxy in front of a dead one both accept connections. A write sent there could not be
        retried at another endpoint.
        """
        try:
            connection = await self._open(extra_seconds)
            if self.has_responded and not must_greet:
                return connection
            return await self._greet(connection, extra_seconds, is_new=True) or await self._open(extra_seconds)
        except CannotConnect as error:
            if isinstance(error.__cause__, ConnectionResetError):
                await self._dialer.refuse_wrong_scheme()
            raise

    async def _open(self, extra_seconds: float = 0) -> JsonConnection:
        if self._is_closed:
            raise CannotConnect("this client was closed")
        try:
            with self._dialer.limited(extra_seconds):
                return self._wrap(await self._dialer.open_json(self._dialer.endpoint))
        except CANNOT_CONNECT as error:
            self._note_unreachable()
            raise CannotConnect(reason_of(error)) from error

    def _note_unreachable(self) -> None:
        if not (self._idle or self._calling):
            self._on_unreachable()

    def _wrap(self, stream: trio.abc.Stream) -> JsonConnection:
        from trioetcd.client.transport.json_transport import JsonConnection  # noqa: PLC0415 # only needed without gRPC

        return JsonConnection(stream, authority=self._dialer.endpoint.authority, generation=self._generation)

    async def _greet(
        self, connection: JsonConnection, extra_seconds: float, *, is_new: bool = False
    ) -> JsonConnection | None:
        """Check that the server responds, and return the connection if it is still reusable. Raises CannotConnect."""
        is_usable = False
        try:
            with self._dialer.limited(extra_seconds):
                await connection.greet()
            is_usable = connection.reusable
        except trio.TooSlowError as error:
            raise Unresponsive from error
        except BROKEN as error:
            if not is_new:
                return None
            self._note_unreachable()
            if self._dialer.endpoint.tls:
                error.add_note(MAYBE_REJECTED)
            elif isinstance(error, ServerGone):
                await self._dialer.refuse_wrong_scheme()
                error.add_note("if the server uses TLS, use https://")
            raise CannotConnect(reason_of(error)) from error
        finally:
            if not is_usable:
                await connection.discard()
        self.has_responded = True
        self._contact.heard()
        return connection if is_usable else None

    async def _is_alive(self) -> bool:
        """Return False if a greeting times out. A server that refuses connections may still finish its calls.

        On a slow link, the greeting waits behind the large requests and responses of the other connections.
        """
        self.has_responded = False
        extra_seconds = self._transfer_seconds()
        idle = await self._take_idle()
        try:
            greeted = idle and await self._greet(idle, extra_seconds)
            await self._put_back(greeted or await self._dial(extra_seconds=extra_seconds))
        except CannotConnect as error:
            return not isinstance(error.__cause__, trio.TooSlowError)
        return True
