"""An HTTP/1.1 client and server for Trio streams. Only this package imports h11.

`ServerConnection` and `ClientConnection` each drive one connection, so read those first. A `Reaper` enforces server
timeouts. The server is fastest on a `LeanSocketStream` with an `EpollReader`.

As in h11, the *head* of a message is its request line or status line plus its headers.
"""

from trioetcd.net.http11.client import ClientConnection, ClientExchange
from trioetcd.net.http11.header_cache import HeaderCache
from trioetcd.net.http11.messages import (
    BadBody,
    BadRequest,
    BadResponse,
    BodyDiscarded,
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
    StartedCall,
)
from trioetcd.net.http11.reaper import Reaper
from trioetcd.net.http11.responses import DateField, prepare_head
from trioetcd.net.http11.server import PendingResponse, ServerConnection
from trioetcd.net.http11.states import Phase

__all__ = [
    "BadBody",
    "BadRequest",
    "BadResponse",
    "BodyDiscarded",
    "BodyTooLarge",
    "ClientConnection",
    "ClientExchange",
    "ClientGone",
    "DateField",
    "HeaderCache",
    "HeaderList",
    "Headers",
    "HttpError",
    "Limits",
    "NotHttp",
    "PendingResponse",
    "Phase",
    "Reaper",
    "Request",
    "Response",
    "ServerConnection",
    "ServerGone",
    "StartedCall",
    "prepare_head",
]
