"""Resuming a watch, sorting with a limit, and renewing a lease that has ended."""

import pytest

from tests.client.flavors import for_each_client
from trioetcd.api import messages as m
from trioetcd.client import LeaseNotFound, get_op, put_op
from trioetcd.testing.server import MemoryServer


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer() as server:
        yield server


@for_each_client
async def test_a_watch_that_starts_at_next_revision_gets_the_events_that_were_buffered(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        revisions = [(await client.put("k", number)).header.revision for number in range(11)]
        async with client.watch("k", start_revision=revisions[0]) as watch:
            values = [(await anext(watch)).value for _ in range(2)]
            assert watch.next_revision == revisions[2]
        async with client.watch("k", start_revision=watch.next_revision) as watch:
            values += [(await anext(watch)).value for _ in range(9)]
        assert (values, watch.next_revision) == ([b"%d" % number for number in range(11)], revisions[-1] + 1)


@for_each_client
async def test_next_revision_stays_at_a_revision_until_all_its_events_were_returned(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client, client.watch("t/", prefix=True) as watch:
        revision = (await client.txn(success=[put_op("t/1", ""), put_op("t/2", "")])).header.revision
        for expected in (revision, revision + 1):
            await anext(watch)
            assert watch.next_revision == expected


@pytest.mark.parametrize("target", [m.SortTarget.CREATE, m.SortTarget.MOD, m.SortTarget.VALUE])
@for_each_client
async def test_a_limit_applies_after_sorting_even_without_an_order(flavor, etcd, target):
    async with flavor.connect(etcd.endpoints) as client:
        for value, key in enumerate("edcba"):
            await client.put(f"s/{key}", value)
        options = {"prefix": True, "sort_target": target, "limit": 2}
        (nested,) = (await client.txn(success=[get_op("s/", **options)])).responses
        for found in (await client.get("s/", **options), nested.response):
            assert [pair.key for pair in found.kvs] == [b"s/e", b"s/d"]


@pytest.mark.parametrize("transport", ["grpc", "json"])
@for_each_client
async def test_renewing_a_lease_that_has_ended_raises(flavor, etcd, transport):
    async with flavor.connect(etcd.endpoints, transport=transport) as client:
        lease = await client.lease_grant(60)
        assert (await client.lease_keep_alive(lease)).TTL == 60
        await client.lease_revoke(lease)
        with pytest.raises(LeaseNotFound, match="requested lease not found"):
            await client.lease_keep_alive(lease)
