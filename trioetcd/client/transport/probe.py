"""Tests whether a connection reaches a member that serves requests.

A handshake or a ping proves little: a balancer answers them for a dead member, and so does a member that is cut off
from its peers. The probe is a linearizable `MemberList`, which needs a quorum but no permission, and names the member.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from enum import Enum
from typing import Any, Final

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client.errors import EtcdError
from trioetcd.client.transport.auth_session import STALE_TOKEN
from trioetcd.client.transport.failures import FAILURES, blames_endpoint
from trioetcd.client.transport.methods import METHODS, Method

Send = Callable[[Method, object, str | None], Awaitable[Any]]
"""Sends a unary request with a token."""

_LIST: Final = METHODS[m.MemberListRequest]._replace(requires_leader=True)
_READ: Final = METHODS[m.RangeRequest]._replace(requires_leader=True)
_DENIALS: Final = (*STALE_TOKEN, ErrorKind.PERMISSION_DENIED.message)
"""These come from a member that has a leader, and would be the same on any connection."""


class NotPassed(Enum):
    SILENT = "no response yet"
    FAILED = "an error that blames the endpoint"
    REFUSED = "any other error, such as that of a limit on connections"


Outcome = int | NotPassed
"""A probe that passes yields the ID of its member, or 0 if the server does not name it."""
DENIED: Final = -1
"""The probe has passed, but did not learn the member's ID, typically because the token has just expired."""


async def probe(send: Send, token: str | None) -> Outcome:
    """Send the probe, and wait for its outcome without a deadline."""
    try:
        response = await send(_LIST, m.MemberListRequest(linearizable=True), token)
        if any(not member.ID for member in response.members):  # a gRPC proxy has listed itself, without asking a member
            response = await send(_READ, m.RangeRequest(key=b"health", count_only=True), token)
    except FAILURES as error:
        if blames_endpoint(error):
            return NotPassed.FAILED
        return DENIED if isinstance(error, EtcdError) and error.message in _DENIALS else NotPassed.REFUSED
    return member_of(response)


def member_of(response: Any) -> int:
    """Return the ID of the member that sent a response, or 0."""
    return 0 if response.header is None else int(response.header.member_id)
