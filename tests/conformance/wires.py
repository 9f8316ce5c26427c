"""The transports under test, each paired with the etcd version that serves as its reference.

JSON responses have the format of 3.5, plus the fields added since. Over gRPC, trioetcd reports version 3.7, and clients
enable features accordingly. Clients built for 3.5 also use gRPC.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from tests.conformance.cases import Transport
from tests.conformance.differences import BESIDE_NEWEST, ON_PURPOSE, OVER_GRPC
from tests.conformance.grpc_wire import GrpcStream, NewerGrpcStream
from tests.harness.wire import ChunkedStream


@dataclass(frozen=True, eq=False)
class Wire:
    """A transport and its `reference` server kind. `on_purpose` maps intentionally different cases to reasons."""

    name: str
    transport: Transport
    reference: str
    on_purpose: Mapping[str, str] = field(repr=False)


JSON = Wire("json", ChunkedStream, "etcd", ON_PURPOSE)
GRPC = Wire("grpc", GrpcStream, "etcd", OVER_GRPC)
NEWEST = Wire("newest", NewerGrpcStream, "newest-etcd", BESIDE_NEWEST)
