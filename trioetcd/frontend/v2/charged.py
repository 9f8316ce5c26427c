"""Charges each v2 request to its client, which is a v2 user or else an address."""

import math
from contextlib import suppress
from http import HTTPStatus
from typing import Final

from trioetcd.frontend.http.handlers import Handler
from trioetcd.frontend.v2.forms import Parameters
from trioetcd.frontend.v2.responses import Responder
from trioetcd.net.http11 import Request, ServerConnection
from trioetcd.node.calls import CallContext
from trioetcd.node.limits.charges import WAIT_SECONDS_MAX, Refused
from trioetcd.node.limits.limiter import LOGIN
from trioetcd.node.v2.auth import basic_credentials
from trioetcd.node.v2.records import ROOT, User
from trioetcd.node.v2.services import V2Services
from trioetcd.scheduling.fairness.flows import OWN, Client
from trioetcd.storage.v2.errors import V2Error

_NAMES: Final = {method: f"v2 {method}" for method in ("GET", "HEAD", "PUT", "POST", "DELETE")}


class ChargedHandler:
    """Wraps a handler in the client's limits. A request that they refuse gets status 429."""

    def __init__(self, handler: Handler, *, services: V2Services, responder: Responder) -> None:
        self.is_stream = handler.is_stream
        self._handler = handler
        self._auth = services.auth
        self._limiter = services.limiter
        self._responder = responder

    async def handle(self, connection: ServerConnection, request: Request, context: CallContext) -> None:
        is_watcher = _is_watch(request)
        try:
            client = await self._charge(request, context, is_watcher=is_watcher)
        except Refused as refusal:
            await refusal.delay()
            await self._responder.refuse(connection, request, HTTPStatus.TOO_MANY_REQUESTS.value, refusal.message)
            return
        client.watchers += is_watcher
        try:
            await self._handler.handle(connection, request, context)
        finally:
            client.watchers -= is_watcher
            self._responder.rejected.discard(request)

    async def _charge(self, request: Request, context: CallContext, *, is_watcher: bool) -> Client:
        """A password that must be checked costs the address a login first, as in the v3 API."""
        size_bytes = len(request.target) + ((request.body_bytes or 0) if request.body is None else len(request.body))
        user, is_rejected = None, False
        if self._auth.is_enabled:
            caller = self._responder.caller_of(request, context)
            user = self._auth.recognize(caller)
            if user is None and basic_credentials(caller.authorization) is not None:
                await self._charge_to(None, LOGIN, context, 0)
                user = await self._auth.verify(caller)
                is_rejected = user is None
        name = _NAMES.get(request.method, "v2")
        client = await self._charge_to(user, name, context, size_bytes, is_watcher=is_watcher)
        if is_rejected:
            self._responder.rejected.add(request)
        return client

    async def _charge_to(
        self, user: User | None, name: str, context: CallContext, size_bytes: int, *, is_watcher: bool = False
    ) -> Client:
        if context.flow is not OWN:
            is_root = user is not None and ROOT in (user.roles or ())
            self._limiter.clients.assign(context.flow, "" if user is None else user.name, is_root=is_root)
        client = self._limiter.charge(name, context, size_bytes, is_assigned=True)
        seconds_max = math.inf if is_watcher else WAIT_SECONDS_MAX
        await self._limiter.wait_turn(client, name, context, size_bytes, seconds_max=seconds_max, is_watcher=is_watcher)
        return client


def _is_watch(request: Request) -> bool:
    if request.method == "GET" and request.query:
        with suppress(V2Error):  # reported by the handler
            return Parameters(request.query, b"").boolean(b"wait")
    return False
