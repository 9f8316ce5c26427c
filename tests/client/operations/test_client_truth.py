"""Responses are false if nothing succeeded or was found, and comparisons have no truth value."""

import asyncio
import copy
import dataclasses
import pickle
from concurrent.futures import ThreadPoolExecutor, as_completed

import pytest

from tests.client.flavors import for_each_client
from trioetcd.api import json_codec, proto_codec
from trioetcd.api import messages as m
from trioetcd.api.schema import check_integers
from trioetcd.client import aio, blocking, delete_op, get_op, put_op, txn_op, version_of
from trioetcd.testing.server import MemoryServer

NEVER = [version_of("absent") > 0]


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.mark.parametrize("transport", ["grpc", "json"])
@for_each_client
async def test_a_response_is_true_only_if_something_succeeded_or_was_found(flavor, etcd, transport: str) -> None:
    async with flavor.connect(etcd.endpoints, transport=transport) as root:
        for client in (root, root.namespace("n/")):
            assert not await client.txn(compare=NEVER)
            assert not await client.get("k")
            assert not await client.get("k", count_only=True)
            assert not await client.delete("k")
            assert await client.txn(success=[put_op("k", "")])
            assert await client.put("k")
            assert await client.get("k")
            assert await client.get("k", count_only=True)
            assert await client.delete("k")


@pytest.mark.parametrize("transport", ["grpc", "json"])
@for_each_client
async def test_nested_responses_follow_the_same_rule(flavor, etcd, transport: str) -> None:
    ops = [get_op("k"), delete_op("k"), txn_op(m.TxnRequest([version_of("k") > 0]))]
    async with flavor.connect(etcd.endpoints, transport=transport) as root:
        for client in (root, root.namespace("n/")):
            await client.put("k")
            for exists in (True, False):
                found = [op.response for op in (await client.txn(success=ops)).responses]
                assert [*map(type, found)] == [m.RangeResponse, m.DeleteRangeResponse, m.TxnResponse]
                assert [*map(bool, found)] == [exists] * 3


@pytest.mark.parametrize(
    "mistake",
    [
        lambda guard: [guard and version_of("k") == 0],
        lambda guard: [guard or version_of("k") == 0],
        lambda guard: [not guard],
        lambda _: [0 < version_of("k") < 5],
        lambda _: [version_of("k") and version_of("other") == 0],
    ],
)
@for_each_client
async def test_python_cannot_combine_comparisons(flavor, etcd, mistake) -> None:
    async with flavor.connect(etcd.endpoints) as client, client.lock("lock") as lock:
        with pytest.raises(TypeError, match=r"compare=\[first, second\]"):
            mistake(lock.guard)
        assert await client.txn(compare=[lock.guard, version_of("k") >= 0, version_of("k") < 5])


def test_the_integers_of_false_messages_and_comparisons_are_checked() -> None:
    with pytest.raises(ValueError, match=r"Compare\.version"):
        check_integers(m.TxnRequest([version_of("k") == 2**63]))
    with pytest.raises(ValueError, match=r"ResponseHeader\.revision"):
        check_integers(m.ResponseOp(response_range=m.RangeResponse(m.ResponseHeader(revision=2**63))))


def test_a_failed_response_passes_through_the_standard_library_and_the_codecs(etcd) -> None:
    async def in_tasks() -> list[m.TxnResponse]:
        async with aio.connect(etcd.endpoints) as tasks_client:
            async with asyncio.TaskGroup() as group:
                task = group.create_task(tasks_client.txn(compare=NEVER))
            assert "TxnResponse" in repr(task)
            gathered = await asyncio.gather(
                asyncio.wait_for(tasks_client.txn(compare=NEVER), 60),
                asyncio.shield(tasks_client.call(m.TxnRequest(NEVER))),
                asyncio.to_thread(client.txn, compare=NEVER),
            )
            return [task.result(), *gathered]

    with blocking.connect(etcd.endpoints) as client:
        responses = asyncio.run(in_tasks())
        with ThreadPoolExecutor(1) as pool:
            responses += [one.result() for one in as_completed([pool.submit(client.within(60).txn, compare=NEVER)])]
            responses += pool.map(lambda compare: client.txn(compare=compare), [NEVER])
        failed = client.transact(lambda _: responses[0])
        responses += [copy.deepcopy(failed), pickle.loads(pickle.dumps(failed)), dataclasses.replace(failed)]
        responses += [codec.decode(m.TxnResponse, codec.encode(failed)) for codec in (json_codec, proto_codec)]
        assert dataclasses.asdict(failed)["succeeded"] is False
        assert responses == [failed] * 11
