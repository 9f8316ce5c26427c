"""An etcd client for Trio programs, over gRPC or the JSON gateway.

async def main() -> None:
async with connect(["http://127.0.0.1:2379"]) as client:
await client.put("greeting", "hello")
async with client.watch("greeting", start_revision=1) as watch:
async for event in watch:
print(event.key, event.value)

trio.run(main)
"""

from trioetcd.api.messages import EventType, FilterType, SortOrder, SortTarget
from trioetcd.client.barrier import Barrier
from trioetcd.client.client import Client, connect
from trioetcd.client.election import Election, Leadership, Observation
from trioetcd.client.endpoints import Endpoint, OpenStream
from trioetcd.client.errors import (
    AuthFailed,
    Compacted,
    DeadlineExceeded,
    EtcdError,
    FailedPrecondition,
    FutureRevision,
    InvalidArgument,
    KeyNotFound,
    LeaseLost,
    LeaseNotFound,
    MemberNotFound,
    NoSpace,
    NotFound,
    PermissionDenied,
    ProtocolError,
    RequestTooLarge,
    ResourceExhausted,
    RolledBack,
    Unauthenticated,
    Unavailable,
    Unimplemented,
)
from trioetcd.client.keys import FROM_KEY, LeaseId, Text, prefix_end
from trioetcd.client.lease import Lease
from trioetcd.client.lock import Lock
from trioetcd.client.mirror import Mirror
from trioetcd.client.queue import Queue
from trioetcd.client.registration import Registration
from trioetcd.client.scan import Scan
from trioetcd.client.snapshot import Snapshot
from trioetcd.client.tls import Tls
from trioetcd.client.transaction import Transaction
from trioetcd.client.txn import (
    create_revision_of,
    delete_op,
    get_op,
    lease_of,
    mod_revision_of,
    put_op,
    txn_op,
    value_of,
    version_of,
)
from trioetcd.client.watch import Watch

__all__ = [
    "FROM_KEY",
    "AuthFailed",
    "Barrier",
    "Client",
    "Compacted",
    "DeadlineExceeded",
    "Election",
    "Endpoint",
    "EtcdError",
    "EventType",
    "FailedPrecondition",
    "FilterType",
    "FutureRevision",
    "InvalidArgument",
    "KeyNotFound",
    "Leadership",
    "Lease",
    "LeaseId",
    "LeaseLost",
    "LeaseNotFound",
    "Lock",
    "MemberNotFound",
    "Mirror",
    "NoSpace",
    "NotFound",
    "Observation",
    "OpenStream",
    "PermissionDenied",
    "ProtocolError",
    "Queue",
    "Registration",
    "RequestTooLarge",
    "ResourceExhausted",
    "RolledBack",
    "Scan",
    "Snapshot",
    "SortOrder",
    "SortTarget",
    "Text",
    "Tls",
    "Transaction",
    "Unauthenticated",
    "Unavailable",
    "Unimplemented",
    "Watch",
    "connect",
    "create_revision_of",
    "delete_op",
    "get_op",
    "lease_of",
    "mod_revision_of",
    "prefix_end",
    "put_op",
    "txn_op",
    "value_of",
    "version_of",
]
