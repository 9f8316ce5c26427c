"""The floods, the data that they need, and the heavy and the light client."""

import json
import ssl
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from bench.floods.connections import Call, Connection, GrpcConnection, JsonConnection, Poller, Target
from bench.measure import BenchError
from trioetcd.api import messages as m

LIGHT_ADDRESS: Final = "127.0.0.2"
"""Logins and handshakes count against an address, so the light client needs its own."""

_KEYS: Final = 2_000
_EVENTS: Final = 1_000
_TXN_PUTS: Final = 100
_FIRST_REPLAYED_REVISION: Final = 2 + _KEYS // _TXN_PUTS
_VALUE: Final = bytes(range(256))
_LAST_VALUE: Final = b"the end of the replay"
_PASSWORD: Final = "password"


def _key(number: int) -> bytes:
    return b"/objects/%05d" % number


def _login(user: str) -> Call:
    return Call(m.AuthenticateRequest(user, _PASSWORD))


PUT: Final = Call(m.PutRequest(b"/written", _VALUE))
GET: Final = Call(m.RangeRequest(_key(0)))
LIST: Final = Call(m.RangeRequest(_key(0), _key(500)))
_SORT: Final = Call(m.RangeRequest(_key(0), _key(200), sort_order=m.SortOrder.DESCEND, sort_target=m.SortTarget.MOD))
_COMPARE: Final = m.Compare(target=m.CompareTarget.VALUE, key=_key(0), range_end=_key(500), value=_VALUE)
_TXN: Final = Call(m.TxnRequest([_COMPARE], [m.RequestOp(request_put=PUT.request)]))
_WATCH: Final = Call(
    m.WatchRequest(m.WatchCreateRequest(b"/events/", b"/events0", _FIRST_REPLAYED_REVISION)), _LAST_VALUE
)


class Flood(NamedTuple):
    """`calls` are in flight on each connection. `light` is the call that suffers most without turns."""

    call: Call
    calls: int
    light: Call
    needs_handshakes: bool = False


FLOODS: Final = {
    "reads": Flood(GET, 10, LIST),
    "sorts": Flood(_SORT, 10, PUT),
    "puts": Flood(PUT, 100, PUT),
    "txns": Flood(_TXN, 10, PUT),
    "lists": Flood(Call(m.RangeRequest(_key(0), _key(_KEYS))), 1, LIST),
    "logins": Flood(_login("heavy"), 1, _login("light")),
    "watches": Flood(_WATCH, 1, _WATCH),
    "handshakes": Flood(GET, 1, GET, needs_handshakes=True),
}


def _setup() -> Iterator[object]:
    puts = [m.PutRequest(_key(number), _VALUE) for number in range(_KEYS)]
    puts += [m.PutRequest(b"/events/%05d" % number, _VALUE) for number in range(_EVENTS - 1)]
    puts.append(m.PutRequest(b"/events/last", _LAST_VALUE))
    for start in range(0, len(puts), _TXN_PUTS):
        yield m.TxnRequest(success=[m.RequestOp(request_put=put) for put in puts[start : start + _TXN_PUTS]])
    for name in ("root", "heavy", "light"):
        yield m.AuthUserAddRequest(name, _PASSWORD)
        yield m.AuthRoleAddRequest(name)
        yield m.AuthRoleGrantPermissionRequest(name, m.Permission(m.PermissionType.READWRITE, b"/", b"0"))
        yield m.AuthUserGrantRoleRequest(name, name)
    yield m.AuthEnableRequest()


class Traffic:
    """Two users of a new cluster. `wait` lets the server work, and then serves the poller with the given connection."""

    def __init__(self, poller: Poller, wait: Callable[[Connection | None], None]) -> None:
        self._poller, self.wait = poller, wait
        self._tokens: dict[str, str] = {}

    def prepare(self, port: int) -> None:
        """Write the data, enable authentication and log in."""
        for request in _setup():
            self.post(Target(port), Call(request))
        for user in ("heavy", "light"):
            self._tokens[user] = self.post(Target(port), _login(user))["token"]
        if not self.post(self.heavy(port), _TXN).get("succeeded"):
            raise BenchError("the transaction did not compare all of its values")

    def heavy(self, port: int) -> Target:
        return Target(port, token=self._tokens["heavy"])

    def light(self, port: int) -> Target:
        return Target(port, LIGHT_ADDRESS, self._tokens["light"])

    def post(self, target: Target, call: Call) -> dict[str, Any]:
        """Return the response to a call that must succeed."""
        connection = JsonConnection(self._poller, target, call)
        self.complete(connection)
        connection.close()
        response = connection.last_response
        if connection.failed:
            raise BenchError(f"{call.rpc.name} failed: {response!r}")
        return json.loads(response[response.index(b"{") : response.rindex(b"}") + 1])

    def complete(self, connection: Connection) -> None:
        """Make one call."""
        connection.send()
        while connection.in_flight:
            self.wait(connection)

    def open(self, kind: type[Connection], target: Target, call: Call, *, is_tls: bool = False) -> Connection:
        """Return a connection that has made its call once, so that the server knows its user."""
        connection = self._new(kind, target, call, _tls_context(kind) if is_tls else None)
        self.complete(connection)
        if connection.failed:
            raise BenchError(f"{call.rpc.name} failed on an idle server")
        return connection

    def start(
        self, kind: type[Connection], target: Target, flood: Flood, *, size: int, connections: int
    ) -> list[Connection]:
        """Start a flood with as many calls in flight as `size` connections have."""
        tls = _tls_context(kind) if flood.needs_handshakes else None
        started = [self._new(kind, target, flood.call, tls) for _ in range(connections)]
        for connection in started:
            connection.is_repeating = True
            connection.send(flood.calls * size // connections)
        return started

    def _new(self, kind: type[Connection], target: Target, call: Call, tls: ssl.SSLContext | None) -> Connection:
        token = "" if isinstance(call.request, m.AuthenticateRequest) else target.token
        return kind(self._poller, target._replace(token=token, tls=tls), call)


def _tls_context(kind: type[Connection]) -> ssl.SSLContext:
    """Skip verification, so that a handshake costs the generator less than the server."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["h2" if kind is GrpcConnection else "http/1.1"])
    return context
