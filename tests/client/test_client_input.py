"""The client accepts the argument types that users expect, and rejects invalid arguments before sending."""

import asyncio
from typing import NoReturn

import pytest
from trio.testing import MockClock

from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.parametrize("value", [None, ("a",), {"a"}, object()])
async def test_an_invalid_key_or_value_is_rejected_before_writing(autojump_clock: MockClock, value: object) -> None:
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        await client.put("k", "kept")
        with pytest.raises(TypeError, match=r"expected bytes or str for a value, or a dataclass, .* or a number, not"):
            await client.put("k", value)
        with pytest.raises(TypeError, match="expected bytes or str"):
            await client.get(value)
        with pytest.raises(TypeError, match="expected bytes or str"):
            etcd.put_op("k", value)
        assert (await client.get("k")).kvs[0].value == b"kept"


async def test_a_lease_object_is_accepted_in_place_of_a_lease_id(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        async with client.lease(10) as lease:
            await client.put("a", bytearray(b"1"), lease=lease)
            await client.txn(success=[etcd.put_op("b", memoryview(b"2"), lease=lease)])
            assert sorted((await client.lease_time_to_live(lease, keys=True)).keys) == [b"a", b"b"]
            assert (await client.get("a")).kvs[0].lease == lease.id
        granted = await client.lease_grant(10)
        await client.put("c", "3", lease=granted)
        assert (await client.lease_keep_alive(granted)).TTL == 10
        await client.lease_revoke(granted)
        assert (await client.get("", prefix=True)).count == 0
        with pytest.raises(TypeError, match="expected a lease or its ID, not 'here'"):
            await client.put("a", "1", lease="here")


def test_txn_compare_operands_are_type_checked() -> None:
    with pytest.raises(TypeError, match="expected a lease or its ID, not '1'"):
        etcd.lease_of("a") == "1"  # noqa: B015 # the comparison builds the guard
    for guard in (etcd.version_of, etcd.mod_revision_of, etcd.create_revision_of):
        with pytest.raises(TypeError, match="must be compared with an int, not '1'"):
            guard("a") == "1"  # noqa: B015 # the comparison builds the guard
    with pytest.raises(TypeError, match="expected bytes or str"):
        etcd.value_of("a") == 1  # noqa: B015


async def test_integer_arguments_reject_str_and_float(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        with pytest.raises(TypeError, match="expected an int for limit, not '3'"):
            await client.get("a", limit="3")
        with pytest.raises(TypeError, match=r"expected an int for ttl, not 1\.5"):
            await client.lease_grant(1.5)
        with pytest.raises(TypeError, match="expected an int for start_revision, not '1'"):
            client.watch("a", start_revision="1")
        assert (await client.get("a", revision=None)).count == 0


async def test_enum_arguments_and_txn_compares_and_operations_are_type_checked(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        with pytest.raises(TypeError, match=r"expected one of SortOrder.NONE, .*SortOrder.DESCEND, not 'DESCEND'"):
            await client.get("a", sort_order="DESCEND")
        with pytest.raises(TypeError, match=r"expected one of FilterType.NOPUT, .* not 'NOPUT'"):
            client.watch("a", filters=["NOPUT"])
        for guard in (True, etcd.version_of("a")):
            with pytest.raises(TypeError, match=r"expected comparisons such as version_of\("):
                await client.txn(compare=[guard])
        with pytest.raises(TypeError, match="expected an operation from put_op, get_op, delete_op or txn_op"):
            await client.txn(success=[("a", "b")])


async def test_txn_compares_support_all_comparison_operators(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        async with client.lease(10) as lease:
            await client.put("a", "1", lease=lease)
            version = etcd.version_of("a")
            holding = [version >= 1, version <= 1, version > 0, version < 2, etcd.lease_of("a") == lease]
            assert (await client.txn(compare=holding)).succeeded
            for guard in (version >= 2, version <= 0, etcd.lease_of("a") != lease):
                assert not (await client.txn(compare=[guard])).succeeded


async def test_connect_rejects_an_unknown_transport_and_malformed_credentials() -> None:
    with pytest.raises(ValueError, match="transport must be one of auto, grpc, json, not 'http'"):
        async with etcd.connect(["host"], transport="http"):
            pass
    with pytest.raises(TypeError, match=r"expected credentials as a pair: \(user, password\)"):
        async with etcd.connect(["host"], credentials="ann:secret"):
            pass


@pytest.mark.parametrize("endpoint", ["http://host:port", "host:99999", "http://[::1"])
async def test_an_invalid_endpoint_is_rejected(endpoint: str) -> None:
    with pytest.raises(ValueError, match=r"is not an endpoint: .*expected http://HOST:PORT"):
        async with etcd.connect([endpoint]):
            pass


async def test_an_event_has_type_key_and_value(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, cluster.client.watch("k") as watch:
        await cluster.client.put("k", "v")
        await cluster.client.delete("k")
        put, deleted = await anext(watch), await anext(watch)
    assert (put.type is etcd.EventType.PUT, put.is_delete, put.key, put.value) == (True, False, b"k", b"v")
    assert (deleted.type is etcd.EventType.DELETE, deleted.is_delete, deleted.key) == (True, True, b"k")


def test_using_the_trio_client_under_asyncio_raises_an_error_that_suggests_the_aio_client() -> None:
    async def main() -> None:
        async with etcd.connect(["host"]):
            pass

    with pytest.raises(RuntimeError, match=r"trioetcd\.client\.aio is for asyncio"):
        asyncio.run(main())


@pytest.mark.parametrize("endpoint", ["http://host:2379?timeout=2", "host/?password=hunter2", "host#hunter2", "host:0"])
async def test_no_part_of_an_endpoint_is_ignored(endpoint: str) -> None:
    with pytest.raises(ValueError, match=r"is not an endpoint: .*expected http://HOST:PORT") as raised:
        async with etcd.connect(endpoint):
            pass
    assert "hunter2" not in str(raised.value)


async def test_a_view_of_one_endpoint_accepts_the_text_that_connect_was_given() -> None:
    async with etcd.connect("one:2379,two:2379", retry_seconds=0, open_stream=refuse) as client:
        with pytest.raises(etcd.Unavailable, match=r"request; http://two:2379: cannot connect: refused$"):
            await client.at("two:2379").status()


async def refuse(_: etcd.Endpoint) -> NoReturn:
    raise ConnectionRefusedError("refused")


async def test_an_empty_namespace_contains_every_key(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        await cluster.client.put("k")
        assert (await cluster.client.namespace("").get("", prefix=True)).count == 1


@pytest.mark.usefixtures("transport")
@pytest.mark.parametrize("number", [2**63, 2**64 + 2, -(2**63) - 1])
async def test_an_integer_that_does_not_fit_its_field_is_refused(autojump_clock: MockClock, number: int) -> None:
    async with MemoryCluster(1) as cluster, cluster.client.watch("k") as bystander:
        client = cluster.client
        calls = {
            "RangeRequest.revision": lambda: client.get("k", revision=number),
            "LeaseGrantRequest.TTL": lambda: client.lease_grant(number),
            "PutRequest.lease": lambda: client.txn(success=[m.RequestOp(request_put=m.PutRequest(lease=number))]),
            "Compare.version": lambda: client.txn(compare=[etcd.version_of("k") == number]),
            "WatchCreateRequest.start_revision": lambda: client.watch("k", start_revision=number).__aenter__(),
        }
        for field, call in calls.items():
            with pytest.raises(ValueError, match=f"{field} must be an integer from -9223372036854775808 to .*{number}"):
                await call()
        await client.put("k", "v")
        assert (await anext(bystander)).value == b"v"


@pytest.mark.usefixtures("transport")
async def test_a_lease_id_may_be_an_unsigned_64_bit_number(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        client, number = cluster.client, 2**64 - 2
        assert (await client.lease_grant(60, lease_id=number)).ID == -2
        await client.put("k", "v", lease=number)
        assert (await client.txn(compare=[etcd.lease_of("k") == number])).succeeded
        await client.lease_revoke(number)
        async with client.lease(60, lease_id=2**63) as lease:
            assert lease.id == -(2**63)
        with pytest.raises(ValueError, match=r"PutRequest\.lease must be an integer"):
            await client.put("k", "v", lease=2**64)
