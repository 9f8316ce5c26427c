"""What each message of a long response stream carries, compared with the newest etcd.

The two servers cut a stream at different points, and clients may stop reading as soon as they have what they need. So
the fields of the last message are compared, and so are the fields of all the others. The messages of watches,
keep-alives and elections are compared one by one in the modules of those services.
"""

import json
from contextlib import closing
from itertools import pairwise

import pytest

from tests.conformance.cases import Call, as_bytes, case, put, put_body, range_body
from tests.conformance.grpc_wire import Channel

pytestmark = pytest.mark.wires("newest")

RANGE_STREAM = "/etcdserverpb.KV/RangeStream"


def puts(numbers):
    return [{"request_put": put_body(f"small/{number:04}")} for number in numbers]


SETUP = case(
    "many small keys and a few large ones",
    *(Call("/v3/kv/txn", {"success": puts(range(start, start + 100))}) for start in range(0, 1200, 100)),
    *(put(f"large/{number}", "v" * 500_000) for number in range(12)),
)


def messages(server, path, body):
    with closing(Channel(server.address)) as channel:
        lines = channel.start(path, as_bytes(body), {}).read_answer().body.splitlines()
    return [json.loads(line)["result"] for line in lines]


@pytest.mark.parametrize("prefix", ["small", "large"])
@pytest.mark.parametrize(
    "options",
    [{}, {"limit": 11}, {"limit": 250}, {"limit": 500}, {"limit": 1200}, {"keys_only": True}, {"count_only": True}],
    ids=str,
)
def test_a_long_range_stream_matches_etcd(pair, prefix, options):
    def summary(server):
        body = range_body(f"{prefix}/", f"{prefix}0", **options)
        *others, last = (one["range_response"] for one in messages(server, RANGE_STREAM, body))
        assert all(one.keys() == {"kvs"} for one in others)
        keys = [kv["key"] for one in (*others, last) for kv in one.get("kvs", ())]
        return last.keys(), last["header"].keys(), last.get("more"), last["count"], keys

    assert summary(pair.subject) == summary(pair.reference)


def test_a_long_snapshot_stream_matches_etcd(pair):
    def summary(server):
        *pages, last_page, digest = messages(server, "/v3/maintenance/snapshot", {})
        steps = {int(one["remaining_bytes"]) - int(other["remaining_bytes"]) for one, other in pairwise(pages)}
        return {tuple(one) for one in pages}, steps, last_page.keys(), digest.keys(), len(digest["blob"])

    assert summary(pair.subject) == summary(pair.reference)
