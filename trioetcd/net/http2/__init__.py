"""A sans-I/O HTTP/2 client and server, independent of the application protocol."""

from __future__ import annotations

from trioetcd.net.http2.blocks import NO_TRAILERS, Block, encode_block
from trioetcd.net.http2.client import ClientConnection, ClientStream, Fields
from trioetcd.net.http2.connection import ServerConnection
from trioetcd.net.http2.frames import PREFACE, ConnectionFault, ErrorCode
from trioetcd.net.http2.headers import HeaderBlockCache, RequestHeaders, decode_string
from trioetcd.net.http2.streams import DataReceived, Drained, Event, PingAcked, Pinged, Stream, StreamOwner, StreamReset

__all__ = [
    "NO_TRAILERS",
    "PREFACE",
    "Block",
    "ClientConnection",
    "ClientStream",
    "ConnectionFault",
    "DataReceived",
    "Drained",
    "ErrorCode",
    "Event",
    "Fields",
    "HeaderBlockCache",
    "PingAcked",
    "Pinged",
    "RequestHeaders",
    "ServerConnection",
    "Stream",
    "StreamOwner",
    "StreamReset",
    "decode_string",
    "encode_block",
]
