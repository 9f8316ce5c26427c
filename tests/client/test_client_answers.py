"""A slice of the enumeration in `answers`, and single cases around it."""

import pickle

import pytest
import trio

from tests.client.answers import ROWS, WIRES, disturb_everywhere
from tests.client.background_work import BACKGROUND
from tests.client.disturbances import DISTURBANCES
from tests.client.fake_cluster import Call, cluster_of
from tests.client.operation_cases import OPERATIONS, waiting_operations
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.client import EtcdError, LeaseLost, Unavailable

KINDS = [*DISTURBANCES]
REGRESSIONS = [
    ("Watch.__anext__: resuming", "grpc", "502 page"),
    ("Watch.__anext__: resuming", "json", "503 page"),
    ("Client.get", "json", "502 page"),
    ("Client.register: restoring and updating", "grpc", "502 page"),
    ("Client.register: restoring and updating", "grpc", "too many requests"),
    ("Client.register: updating twice", "grpc", "late request"),
    ("Client.lock: holding", "grpc", "too many requests"),
    ("NamedLock.release", "grpc", "too many requests"),
    ("Queue.get: putting an item back", "grpc", "too many requests"),
    ("Queue.work: waiting", "grpc", "too many requests"),
    ("Mirror.changes: reloading", "grpc", "too many requests"),
]


@pytest.mark.parametrize(("name", "wire", "kind"), REGRESSIONS)
def test_a_row_that_has_failed_before(name, wire, kind):
    assert disturb_everywhere(name, wire, kind)


@pytest.mark.parametrize("name", ROWS)
def test_each_row_with_one_disturbance(name):
    number = ROWS.index(name)
    # Over gRPC, the empty block of a snapshot ends before the relay sees its request.
    wire = "json" if name == "Client.snapshot" else WIRES[number % len(WIRES)]
    requests = disturb_everywhere(name, wire, KINDS[number % len(KINDS)])
    assert requests or any(row.startswith(f"{name}: ") for row in BACKGROUND), "it needs a row that sends a request"


def test_every_operation_has_a_row():
    assert waiting_operations() <= set(ROWS)
    assert {row.partition(":")[0] for row in BACKGROUND} <= OPERATIONS.keys()


@pytest.mark.parametrize(
    ("kind", "meaning"),
    [
        (ErrorKind.PERMISSION_DENIED, "final"),
        (ErrorKind.INVALID_AUTH_TOKEN, "final"),  # without credentials
        (ErrorKind.NO_SPACE, "final"),
        (ErrorKind.REQUEST_TOO_MANY_REQUESTS, "not applied"),
        (ErrorKind.NO_LEADER, "not applied"),
        (ErrorKind.TIMEOUT, "unknown"),
        (ErrorKind.LEADER_CHANGED, "unknown"),
        (ErrorKind.PROPOSAL_DEADLINE, "unknown"),
        (ErrorKind.REQUEST_CANCELLED, "unknown"),
    ],
)
async def test_the_meaning_of_a_failed_write(autojump_clock, transport, kind, meaning):
    from trioetcd.client.transport.failures import meaning_of

    async def handle(call: Call) -> None:
        sent.append(call)
        await call.refuse(ApiError.of(kind))

    sent = []
    async with cluster_of(handle, retry_seconds=1) as (client, _):
        with pytest.raises(EtcdError, match=kind.message) as raised:
            await client.put("k")
    assert meaning_of(pickle.loads(pickle.dumps(raised.value))).value == meaning
    assert (len(sent) > 1) == (kind is ErrorKind.NO_LEADER)


@pytest.mark.parametrize(
    "page",
    [
        b'{"code": 503, "message": "no upstream"}',
        b'{"error":{"code":503,"message":"no healthy upstream"}}',
        b'{"error":{"message":"no healthy upstream"}}',
        b'{"error":{"http_code":503}}',
        b'{"error":{}}',
    ],
)
async def test_a_proxys_json_page_is_not_taken_for_an_etcd_error(autojump_clock, transport, page):
    async def handle(call: Call) -> None:
        await (call.respond(503, page) if call.member == "one" else call.answer(m.RangeResponse(count=1)))

    async with cluster_of(handle) as (client, _):
        assert (await client.get("k")).count == 1
        with pytest.raises(Unavailable, match="HTTP 503"):
            await client.at("http://one:2379").put("k")


async def test_a_call_sends_its_deadline_and_is_cancelled_before_the_server_gives_up(autojump_clock, transport):
    async def handle(call: Call) -> None:
        timeouts.append(call.headers.get(b"grpc-timeout"))
        await call.answer(m.PutResponse())

    timeouts = []
    async with cluster_of(handle) as (client, _):
        await client.put("k")
        for seconds in (2, 10**6):
            with trio.fail_after(seconds):
                await client.put("k")
    async with cluster_of(handle, timeout=1) as (client, _):
        await client.put("k")
    assert timeouts == [None, b"2004m", None, b"1003m"]


async def serve_lease(call: Call, refusal=None) -> None:
    if call.path == "/v3/lease/grant":
        await call.answer(m.LeaseGrantResponse(ID=1, TTL=3))
    elif call.path == "/v3/lease/revoke" and refusal is None:
        await call.answer(m.LeaseRevokeResponse())
    elif refusal is not None:
        await call.refuse(ApiError.of(refusal))
    elif call.path == "/v3/lease/keepalive":
        await call.respond(200, b'{"result": {"header": {}, "ID": "1", "TTL": "3"}}')
    else:
        await trio.sleep(4.5)
        await call.answer(m.PutResponse())


@pytest.mark.parametrize("transport", ["json"], indirect=True)
async def test_a_renewal_does_not_wait_for_a_pooled_connection(autojump_clock, transport):
    async with cluster_of(serve_lease, connections_max=1) as (client, _), client.lease(3) as lease:
        await client.put("slow")
        assert not lease.is_lost


async def test_a_lease_that_cannot_be_renewed_or_revoked_names_the_cause(autojump_clock, transport, caplog):
    async with cluster_of(lambda call: serve_lease(call, ErrorKind.PERMISSION_DENIED)) as (client, _):
        with pytest.raises(LeaseLost, match="permission denied"):
            async with client.lease(3):
                await trio.sleep_forever()
        await trio.sleep(1)
    assert "is left to expire: PermissionDenied" in caplog.text
