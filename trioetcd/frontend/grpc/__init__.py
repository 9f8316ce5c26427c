"""Serves gRPC, the protocol of etcd's clients, on the HTTP/2 state machine in `net/http2/`.

One `GrpcSession` serves each connection, so read `session.py` first. It looks up each request's path in `methods.py`,
and passes the call to `unary.py` or `streaming.py`. Responses leave through `output.py`, in one write per event loop
iteration. `backpressure.py` bounds the memory that a client can hold by not reading, or by not finishing its requests.
"""

from trioetcd.frontend.grpc.keepalive import Keepalive
from trioetcd.frontend.grpc.methods import build_methods
from trioetcd.frontend.grpc.server import GrpcServer
from trioetcd.frontend.grpc.session import GrpcSession

__all__ = ["GrpcServer", "GrpcSession", "Keepalive", "build_methods"]
