"""The ways in which requests travel, each with the etcd whose answers count there.

Answers in JSON have the shape of 3.5, with the fields that were added since. Over gRPC, clients are told that this is
3.7, and switch features by that; those that were built for 3.5 use it too.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from tests.conformance.cases import Transport
from tests.conformance.differences import BESIDE_NEWEST, ON_PURPOSE, OVER_GRPC
from tests.conformance.grpc_wire import GrpcStream, NewerGrpcStream
from tests.harness.wire import ChunkedStream


@dataclass(frozen=True, eq=False)
class Wire:
    """`reference` is a kind of server; `on_purpose` names the cases that come out otherwise, with the reasons."""

    name: str
    transport: Transport
    reference: str
    on_purpose: Mapping[str, str] = field(repr=False)


JSON = Wire("json", ChunkedStream, "etcd", ON_PURPOSE)
GRPC = Wire("grpc", GrpcStream, "etcd", OVER_GRPC)
NEWEST = Wire("newest", NewerGrpcStream, "newest-etcd", BESIDE_NEWEST)
