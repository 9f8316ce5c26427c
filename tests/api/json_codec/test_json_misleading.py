"""Three unknown fields are refused, because the request would do something else than it says. No others are."""

from __future__ import annotations

import json
from contextlib import aclosing

import pytest

from trioetcd.api import json_codec
from trioetcd.api import messages as m
from trioetcd.net.http11 import ClientConnection
from trioetcd.testing.cluster import MemoryCluster

KEY = {"key": "YQ=="}
ABSENT = {**KEY, "target": "CREATE", "create_revision": 0}
PUT = {"success": [{"request_put": {**KEY, "value": "bmV3"}}]}
REFUSED = [
    (m.RangeRequest, {**KEY, "prefix": True}, "range_end"),
    (m.RangeRequest, {"prefix": True, **KEY, "range_end": ""}, "range_end"),
    (m.DeleteRangeRequest, {**KEY, "prefix": True, "prevKv": True}, "range_end"),
    (m.PutRequest, {**KEY, "ttl": 60}, "lease"),
    (m.PutRequest, {**KEY, "TTL": "60", "lease": 0}, "lease"),
    (m.PutRequest, {**KEY, "ttl": 0.5}, "lease"),
    *((m.TxnRequest, {name: [ABSENT], **PUT}, "compare") for name in ("compares", "Compare", "comapre", "cmp", "if")),
    (m.TxnRequest, {"compares": {**KEY, "version": 0}, "compare": [], **PUT}, "compare"),
    (m.TxnRequest, {"comparisons": [{**KEY, "version": 0}], **PUT}, "compare"),
    (m.TxnRequest, {"comapre": [{"value": "eHh4" * 2000, **KEY}], **PUT}, "compare"),
    (m.TxnRequest, {"success": [{"request_delete_range": {**KEY, "prefix": True}}]}, "range_end"),
    (m.TxnRequest, {"failure": [{"requestTxn": {"success": [{"request_put": {**KEY, "ttl": 1}}]}}]}, "lease"),
]
HARMLESS = [
    (m.RangeRequest, {**KEY, "range_end": "Yg=="}, {"prefix": True}),
    (m.DeleteRangeRequest, {**KEY, "rangeEnd": "Yg=="}, {"prefix": True}),
    *((m.RangeRequest, KEY, {"prefix": value}) for value in (False, None, "app/", {"a": True})),
    (m.RangeRequest, KEY, {"ttl": 60, "prefixes": True}),
    (m.WatchCreateRequest, KEY, {"prefix": True}),
    (m.PutRequest, {**KEY, "lease": "7"}, {"ttl": 60}),
    (m.PutRequest, {**KEY, "ignore_lease": True}, {"ttl": 60}),
    *((m.PutRequest, KEY, {"ttl": value}) for value in (0, "0", 0.0, -1, None, "", False)),
    (m.PutRequest, KEY, {"prefix": True, "metadata": {"ttl": 60}}),
    (m.TxnRequest, PUT, {"compares": [], "comment": "compare", "compact": True, "compared": None}),
    (m.TxnRequest, PUT, {"tags": [{"key": "a", "value": "b"}], "company": {"key": "c"}, "trace": {"target": "d"}}),
    (m.TxnRequest, PUT, {"meta": {"key": "job", "target": "prod", "result": 0}}),
    (m.TxnRequest, PUT, {"finally": [{"request_txn": {"compare": [ABSENT]}}]}),
    (m.TxnRequest, {"compare": [ABSENT], **PUT}, {"compares": [ABSENT]}),
]
PADDINGS = [{}, {"note": "\u00e9"}, {"note": "x" * 100_000}]
"""Escapes and long bodies take other paths through the decoder."""


def decode(cls, members):
    return json_codec.decode(cls, json.dumps(members).encode())


@pytest.mark.parametrize(("cls", "members", "field"), REFUSED)
def test_a_misleading_field_is_refused_with_the_name_of_the_right_one(cls, members, field):
    for padding in PADDINGS:
        with pytest.raises(json_codec.JsonError, match=rf"^unknown field '\w+': .*; .*\b{field}\b"):
            decode(cls, members | padding)


@pytest.mark.parametrize(("cls", "known", "unknown"), HARMLESS)
def test_similar_fields_are_ignored(cls, known, unknown):
    for padding in PADDINGS:
        assert decode(cls, unknown | known | padding) == decode(cls, known)


async def test_a_refused_request_changes_nothing(autojump_clock):
    paths = {m.RangeRequest: "range", m.DeleteRangeRequest: "deleterange", m.PutRequest: "put", m.TxnRequest: "txn"}
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        stream = await cluster.network.host("app").dial(member.client_url)
        async with aclosing(ClientConnection(stream, host="etcd")) as connection:
            assert (await connection.request("POST", "/v3/kv/put", [], json.dumps(KEY).encode())).status == 200
            for cls, members, field in REFUSED:
                response = await connection.request("POST", f"/v3/kv/{paths[cls]}", [], json.dumps(members).encode())
                assert (response.status, json.loads(response.body)["code"]) == (400, 3)
                assert field in json.loads(response.body)["message"]
        assert member.parts.machine.store.revision == 2
