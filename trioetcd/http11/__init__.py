"""HTTP/1.1 on a Trio stream, both sides; the only place that knows h11 or httptools.

`ServerConnection` and `ClientConnection` each drive one connection. A server guards its connections by a `Reaper`
and runs fastest over a `LeanSocketStream` with a reader (`trioetcd.sockets`).
"""

from __future__ import annotations

from trioetcd.http11.client import ClientConnection, ClientExchange
from trioetcd.http11.engines import Engine
from trioetcd.http11.known_heads import KnownHeads
from trioetcd.http11.messages import (
    BadBody,
    BadRequest,
    BadResponse,
    BodyTooLarge,
    ClientGone,
    HeaderList,
    Headers,
    HttpError,
    Limits,
    NotHttp,
    Request,
    Response,
    ServerGone,
)
from trioetcd.http11.reaper import Reaper
from trioetcd.http11.responses import DateField, prepare_head
from trioetcd.http11.server import PendingResponse, Phase, ServerConnection

__all__ = [
    "BadBody",
    "BadRequest",
    "BadResponse",
    "BodyTooLarge",
    "ClientConnection",
    "ClientExchange",
    "ClientGone",
    "DateField",
    "Engine",
    "HeaderList",
    "Headers",
    "HttpError",
    "KnownHeads",
    "Limits",
    "NotHttp",
    "PendingResponse",
    "Phase",
    "Reaper",
    "Request",
    "Response",
    "ServerConnection",
    "ServerGone",
    "prepare_head",
]
