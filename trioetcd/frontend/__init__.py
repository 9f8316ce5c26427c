"""Serves clients: accepts their connections, decodes their requests, and calls the services in `node/service/`.

`ClientListener` accepts a connection, and `connection.py` hands it to `grpc/` or `http/` by its first bytes. Those
packages only decode and encode. Everything that the protocols have in common is here: `unary_calls.py` runs a call that
has one response, and `pump.py` runs a stream.

Read DESIGN.md, and then `unary_calls.py`. `v2/` and `ui/` are optional features.
"""

from trioetcd.frontend.http.response_headers import Cors
from trioetcd.frontend.http.routes import Routes, build_routes
from trioetcd.frontend.listener import ClientListener
from trioetcd.frontend.member import FrontendMember, Services

__all__ = ["ClientListener", "Cors", "FrontendMember", "Routes", "Services", "build_routes"]
