"""Unary calls: requests, responses, and behavior when members are down."""

from unittest.mock import MagicMock

import pytest
import trio

from tests.client.fake_cluster import Call, cluster_of
from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.client.errors import error_of
from trioetcd.client.operations.snapshot import Snapshot, open_snapshot
from trioetcd.client.transport import ServerGone, Untouched

pytestmark = pytest.mark.usefixtures("transport")

HEADER = m.ResponseHeader(revision=7)


async def test_client_methods_copy_their_arguments_into_the_request_messages() -> None:
    seen: list[object] = []
    pair = m.KeyValue(key=b"k", value=b"v")
    answers = {
        "/v3/kv/put": (m.PutRequest, m.PutResponse(header=HEADER)),
        "/v3/kv/range": (m.RangeRequest, m.RangeResponse(header=HEADER, kvs=[pair], count=1)),
        "/v3/kv/deleterange": (m.DeleteRangeRequest, m.DeleteRangeResponse(deleted=3)),
        "/v3/kv/txn": (m.TxnRequest, m.TxnResponse(succeeded=True)),
        "/v3/kv/compaction": (m.CompactionRequest, m.CompactionResponse(header=HEADER)),
        "/v3/maintenance/status": (m.StatusRequest, m.StatusResponse(version="3.5.1")),
        "/v3/lease/grant": (m.LeaseGrantRequest, m.LeaseGrantResponse(ID=1, TTL=10)),
    }  # fmt: skip

    async def handle(call: Call) -> None:
        cls, answer = answers[call.path]
        seen.append(await call.read(cls))
        await call.answer(answer)

    async with cluster_of(handle) as (client, cluster):
        assert await client.put("k\u00e9", b"\xff", lease=5, prev_kv=True) == m.PutResponse(header=HEADER)
        assert (await client.get("a", prefix=True, limit=2, serializable=True)).kvs[0].value == b"v"
        assert (await client.delete(b"a", range_end="b")).deleted == 3
        put, get = etcd.put_op("k", "v"), etcd.get_op("", prefix=True, limit=1)
        nested = etcd.txn_op(m.TxnRequest(success=[etcd.delete_op("d")]))
        compare = [etcd.version_of("k") == 0, etcd.value_of("k", prefix=True) != "v", etcd.lease_of("k") > 3]
        assert (await client.txn(compare=compare, success=[put], failure=[get, nested])).succeeded
        await client.compact(5, physical=True)
        assert (await client.status()).version == "3.5.1"
        assert (await client.call(m.LeaseGrantRequest(TTL=10))).ID == 1
        assert cluster.dials == ["one"], "consecutive client calls must reuse one connection"
    assert seen == [
        m.PutRequest(key="k\u00e9".encode(), value=b"\xff", lease=5, prev_kv=True),
        m.RangeRequest(key=b"a", range_end=b"b", limit=2, serializable=True),
        m.DeleteRangeRequest(key=b"a", range_end=b"b"),
        m.TxnRequest(
            compare=[
                m.Compare(result=0, target=0, key=b"k", version=0),
                m.Compare(result=3, target=3, key=b"k", range_end=b"l", value=b"v"),
                m.Compare(result=1, target=4, key=b"k", lease=3),
            ],
            success=[m.RequestOp(request_put=m.PutRequest(key=b"k", value=b"v"))],
            failure=[
                m.RequestOp(request_range=m.RangeRequest(key=b"\0", range_end=b"\0", limit=1)),
                m.RequestOp(
                    request_txn=m.TxnRequest(success=[m.RequestOp(request_delete_range=m.DeleteRangeRequest(key=b"d"))])
                ),
            ],
        ),
        m.CompactionRequest(revision=5, physical=True),
        m.StatusRequest(),
        m.LeaseGrantRequest(TTL=10),
    ]


@pytest.mark.parametrize(
    ("kind", "error"),
    [
        (ErrorKind.COMPACTED, etcd.Compacted),
        (ErrorKind.FUTURE_REV, etcd.FutureRevision),
        (ErrorKind.LEASE_NOT_FOUND, etcd.LeaseNotFound),
        (ErrorKind.KEY_NOT_FOUND, etcd.KeyNotFound),
        (ErrorKind.EMPTY_KEY, etcd.InvalidArgument),
        (ErrorKind.NO_SPACE, etcd.NoSpace),
        (ErrorKind.PERMISSION_DENIED, etcd.PermissionDenied),
        (ErrorKind.TIMEOUT, etcd.Unavailable),
        (ErrorKind.PROPOSAL_DEADLINE, etcd.DeadlineExceeded),
        (ErrorKind.LEASE_EXIST, etcd.FailedPrecondition),
        (ErrorKind.REQUEST_TOO_MANY_REQUESTS, etcd.EtcdError),
    ],
)
async def test_server_errors_map_to_etcd_error_subclasses(kind: ErrorKind, error: type[etcd.EtcdError]) -> None:
    async def handle(call: Call) -> None:
        await call.refuse(ApiError.of(kind))

    async with cluster_of(handle) as (client, _):
        with pytest.raises(etcd.EtcdError) as refusal:
            await client.put("k", "v")
    assert type(refusal.value) is error
    assert (refusal.value.code, refusal.value.message) == kind.value


def test_the_rpc_not_supported_for_learner_error_of_any_etcd_release_maps_to_unavailable() -> None:
    _, text = ErrorKind.NOT_SUPPORTED_FOR_LEARNER.value
    for code in (Code.UNAVAILABLE, Code.FAILED_PRECONDITION):
        assert type(error_of(code, text)) is etcd.Unavailable


async def test_the_client_skips_unreachable_members_and_keeps_using_the_reachable_member(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def handle(call: Call) -> None:
        await call.answer(m.PutResponse())

    async with cluster_of(handle) as (client, cluster):
        cluster.mute.add("one")
        cluster.down.add("two")
        await client.put("k", "v")
        await client.put("k", "v")
        assert cluster.dials == ["one", "two", "three"]
        assert trio.current_time() < 3


async def test_the_unavailable_error_lists_why_each_endpoint_failed(autojump_clock: trio.testing.MockClock) -> None:
    async def handle(call: Call) -> None:
        raise AssertionError("a request reached the handler although no member is reachable")

    async with cluster_of(handle) as (client, cluster):
        cluster.down.update({"one", "two"})
        cluster.mute.add("three")
        with pytest.raises(etcd.Unavailable, match=r"http://one:2379: cannot connect: .*refused.*three:2379"):
            await client.put("k", "v")


async def test_reads_but_not_writes_are_retried_after_a_broken_connection() -> None:
    members: list[str] = []

    async def handle(call: Call) -> None:
        members.append(call.member)
        if call.member == "one":
            await call.hang_up()
        else:
            await call.answer(m.RangeResponse(count=1))

    async with cluster_of(handle) as (client, _):
        with pytest.raises(etcd.Unavailable, match="may or may not have taken effect"):
            await client.put("k", "v")
        assert members == ["one"]
        assert (await client.get("k")).count == 1
        assert members == ["one", "two"], "the call after a broken connection must try another endpoint first"
    members.clear()
    async with cluster_of(handle) as (client, _):
        assert (await client.get("k")).count == 1
        assert members == ["one", "two"]


async def test_a_write_that_a_member_without_a_leader_refuses_goes_to_the_next_member() -> None:
    members: list[str] = []

    async def handle(call: Call) -> None:
        members.append(call.member)
        if call.member == "two":
            await call.answer(m.TxnResponse())
        else:
            await call.refuse(ApiError.of(ErrorKind.NO_LEADER))

    async with cluster_of(handle) as (client, _):
        await client.txn(success=[etcd.put_op("k", "v")])
        assert members == ["one", "two"]
        members.clear()
        await client.txn(success=[etcd.get_op("k")])
        assert members == ["two"], "the next call must skip the member that reported no leader"


async def test_an_auth_token_is_reused_until_the_server_rejects_it() -> None:
    tokens: list[bytes] = []

    async def handle(call: Call) -> None:
        token = call.headers.get(b"authorization")
        if call.path == "/v3/auth/authenticate":
            assert await call.read(m.AuthenticateRequest) == m.AuthenticateRequest(name="alice", password="secret")
            tokens.append(b"token%d" % len(tokens))
            await call.answer(m.AuthenticateResponse(token=tokens[-1].decode()))
        elif token != tokens[-1] or len(tokens) == 1:
            await call.refuse(ApiError.of(ErrorKind.INVALID_AUTH_TOKEN))
        else:
            await call.answer(m.PutResponse())

    async with cluster_of(handle, credentials=("alice", "secret")) as (client, _):
        await client.put("k", "v")
        await client.put("k", "v")
    assert tokens == [b"token0", b"token1"]


async def test_an_exception_inside_the_connect_context_propagates_unchanged() -> None:
    with pytest.raises(KeyError):
        async with etcd.connect(["http://one:2379"]):
            raise KeyError


async def test_a_closed_client_does_not_reconnect() -> None:
    async with etcd.connect(["http://one:2379"]) as client:
        pass
    with pytest.raises(RuntimeError, match="this client is closed"):
        await client.get("k")


def test_comparison_operators_build_txn_compare_messages() -> None:
    assert (etcd.create_revision_of("k") < 3) == m.Compare(result=2, target=1, key=b"k", create_revision=3)
    assert (etcd.mod_revision_of(b"k") != 3) == m.Compare(result=3, target=2, key=b"k", mod_revision=3)


@pytest.mark.parametrize("endpoints", [[], "", " , ", ["ftp://one"], ["http://"], ["http://one/path"]])
async def test_connect_rejects_invalid_endpoints(endpoints: list[str]) -> None:
    with pytest.raises(ValueError, match="endpoint"):
        async with etcd.connect(endpoints):
            pass


async def test_call_rejects_streaming_requests_and_get_rejects_prefix_combined_with_range_end() -> None:
    async with etcd.connect(["one"]) as client:
        with pytest.raises(TypeError, match="WatchRequest is not the request of a unary call"):
            await client.call(m.WatchRequest())
        with pytest.raises(ValueError, match="mutually exclusive"):
            await client.get("k", prefix=True, range_end="l")


@pytest.mark.parametrize(("prefix", "end"), [(b"a", b"b"), (b"a\xff", b"b"), (b"\xff\xff", b"\0"), (b"", b"\0")])
def test_a_key_prefix_is_converted_to_the_correct_range_end(prefix: bytes, end: bytes) -> None:
    assert etcd.prefix_end(prefix) == end


@pytest.mark.parametrize("cause", [trio.BrokenResourceError(), ServerGone("gone"), Untouched("not looked at")])
async def test_a_snapshot_download_raises_an_unavailable_error_when_the_connection_breaks(cause: Exception) -> None:
    class Messages:
        async def receive(self) -> None:
            raise cause

    with pytest.raises(etcd.Unavailable, match="the connection broke"):
        await anext(Snapshot(Messages()))


@pytest.mark.parametrize("cause", [trio.BrokenResourceError(), ServerGone("gone")])
async def test_a_snapshot_request_raises_an_unavailable_error_when_the_connection_breaks(cause: Exception) -> None:
    channel = MagicMock()
    channel.stream.return_value.__aenter__.side_effect = cause
    with pytest.raises(etcd.Unavailable, match="the connection broke"):
        async with open_snapshot(channel):
            pass
