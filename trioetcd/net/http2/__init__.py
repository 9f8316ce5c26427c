"""A sans-I/O HTTP/2 client and server, independent of the application protocol.

The obvious choice is h2. Receiving and answering one unary gRPC call takes it about 150 µs, as much as all the rest of
a linearizable read, and takes this package 5 µs. Most of the difference is HPACK: we announce a table size of 0, so a
header block always means the same and is decoded once for all connections. grpcio is no alternative, because it runs
its own threads and cannot share a port with HTTP/1.1. The tests use both as independent clients.

Read `frames.py` first, and then `connection.py` for the server's side of a connection, or `client.py` for the client's.
"""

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
