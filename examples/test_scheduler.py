from itertools import groupby

import pytest
import trio
from scheduler import Job, run_scheduler, schedule_job

from trioetcd.client import decode_value


@pytest.mark.etcd_seeds(3)
async def test_a_standby_takes_over_from_a_partitioned_leader(virtual_etcd):
    etcd = virtual_etcd
    async with etcd.connect(0) as first, etcd.connect(1, 2) as second, trio.open_nursery() as nursery:
        nursery.start_soon(run_scheduler, first, "first")
        await etcd.advance(2)
        nursery.start_soon(run_scheduler, second, "second")
        await etcd.advance(etcd.random.uniform(0, 2))
        await etcd.partition(0)
        await etcd.advance(15)
        await etcd.heal()
        await etcd.advance(5)
        jobs = (await second.get("jobs/", prefix=True)).kvs
        nursery.cancel_scope.cancel()

    assert [name for name, _ in groupby(decode_value(job, Job).leader for job in jobs)] == ["first", "second"]
    assert [(job.key, job.version) for job in jobs] == [(b"jobs/%08d" % (n + 1), 1) for n in range(len(jobs))]


async def test_a_deposed_leader_cannot_schedule(virtual_etcd):
    async with virtual_etcd.connect() as client, client.election("scheduler").campaign() as leadership:
        assert await schedule_job(client, leadership, "leader")
        await client.lease_revoke(leadership.lease)
        assert not await schedule_job(client, leadership, "deposed")
        assert (await client.get("jobs/", prefix=True)).count == 1
