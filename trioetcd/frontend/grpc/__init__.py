"""The gRPC front end. It uses the same services as the JSON front end."""

from __future__ import annotations

from trioetcd.frontend.grpc.keepalive import Keepalive
from trioetcd.frontend.grpc.methods import build_methods
from trioetcd.frontend.grpc.server import GrpcServer
from trioetcd.frontend.grpc.session import GrpcSession

__all__ = ["GrpcServer", "GrpcSession", "Keepalive", "build_methods"]
