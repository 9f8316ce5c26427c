"""`if client.txn(...):` is true even after a failed comparison, so it warns. Nothing else may."""

from __future__ import annotations

import asyncio
import copy
import dataclasses
import pickle
import warnings
from concurrent.futures import ThreadPoolExecutor, as_completed

import pytest

from tests.client.flavors import for_each_client
from trioetcd.api import json_codec, proto_codec
from trioetcd.api import messages as m
from trioetcd.client import aio, blocking, get_op, txn_op, version_of
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.filterwarnings("error")

NEVER = [version_of("absent") > 0]
NESTED = [txn_op(m.TxnRequest(NEVER, failure=[get_op("absent")]))]


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.mark.parametrize("transport", ["grpc", "json"])
@for_each_client
async def test_only_testing_a_failed_response_for_truth_warns(flavor, etcd, transport: str) -> None:
    async with flavor.connect(etcd.endpoints, transport=transport) as client:
        assert await client.txn(compare=[version_of("absent") == 0])
        for view in (client, client.namespace("n/")):
            failed = await view.txn(compare=NEVER, failure=NESTED)
            (nested,) = failed.responses
            assert nested.response_txn, "this tests which field is set"
            assert nested.response
            assert not nested.response_txn.succeeded
            with pytest.warns(RuntimeWarning, match=r"`\.succeeded`") as caught:
                assert failed
            assert [one.filename for one in caught] == [__file__]


def test_a_failed_response_that_a_mock_returns_warns_too() -> None:
    with pytest.warns(RuntimeWarning, match="succeeded"):
        assert m.TxnResponse(succeeded=False)


def test_passing_a_failed_response_through_the_standard_library_and_the_codecs_does_not_warn(etcd) -> None:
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

    with warnings.catch_warnings(record=True, action="always") as caught, blocking.connect(etcd.endpoints) as client:
        responses = asyncio.run(in_tasks())
        with ThreadPoolExecutor(1) as pool:
            responses += [one.result() for one in as_completed([pool.submit(client.within(60).txn, compare=NEVER)])]
            responses += pool.map(lambda compare: client.txn(compare=compare), [NEVER])
        failed = client.transact(lambda _: responses[0])
        responses += [copy.deepcopy(failed), pickle.loads(pickle.dumps(failed)), dataclasses.replace(failed)]
        responses += [codec.decode(m.TxnResponse, codec.encode(failed)) for codec in (json_codec, proto_codec)]
        assert dataclasses.asdict(failed)["succeeded"] is False
        assert responses == [failed] * 11
    assert [str(one.message) for one in caught if one.category is RuntimeWarning] == []
