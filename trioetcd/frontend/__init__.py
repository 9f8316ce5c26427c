"""The client-facing server: listeners, connections, and adapters from HTTP to the service layer.

`build_routes` creates the routing table, and `ClientListener` serves it.
"""

from __future__ import annotations

from trioetcd.frontend.http.response_headers import Cors
from trioetcd.frontend.http.routes import Routes, build_routes
from trioetcd.frontend.listener import ClientListener
from trioetcd.frontend.member import FrontendMember, Services

__all__ = ["ClientListener", "Cors", "FrontendMember", "Routes", "Services", "build_routes"]
