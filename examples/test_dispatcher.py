import asyncio
import time

import dispatcher
import pytest
from dispatcher import DIGEST_DELAY_SECONDS, PERIOD_SECONDS, Digest, Webhook

ORDERS = 10


class Receiver:
    """Fails the first attempt of every third order, and records the calls."""

    def __init__(self):
        self.calls, self.completed, self.postponed = [], [], []
        self.slots, self.slots_max = [], 0

    async def send(self, job, attempt, slot):
        self.calls.append((str(job), attempt, time.time()))
        self.slots.append(slot)
        self.slots_max = max(self.slots_max, sum(not one.lost for one in self.slots))
        try:
            await asyncio.sleep(1)
        finally:
            self.slots.remove(slot)
        if isinstance(job, Webhook) and job.order % 3 == 0 and attempt == 1:
            raise ConnectionError
        self.completed.append((str(job), attempt))

    def note(self, outcome, *details):
        if outcome == "postponed":
            self.postponed.append((str(details[0]), details[1]))


async def run(etcd, monkeypatch, faults):
    """Check the promises that hold under any fault, and return the receiver."""
    receiver = Receiver()
    monkeypatch.setattr(dispatcher, "print", receiver.note, raising=False)
    async with etcd.connect() as client:
        for order in range(ORDERS):
            await client.queue("webhooks/jobs").put(Webhook(order))
    first_period = int(time.time() // PERIOD_SECONDS)
    for name in ("a", "b"):
        etcd.spawn(lambda: dispatcher.main(receiver.send), name)
    async with faults:
        await asyncio.sleep(15)
    async with etcd.connect() as client:
        # A record is not final yet: a thawed replica may still write, and an order that is still queued runs again.
        await asyncio.sleep(2)
        while any(b"order" in pair.value for pair in (await client.get("webhooks/", prefix=True)).kvs):  # noqa: ASYNC110 # on virtual time
            await asyncio.sleep(2)
        delivered = (await client.get("delivered/", prefix=True)).kvs
        last_calls = {pair.key: pair.value for pair in (await client.get("last-call/", prefix=True)).kvs}

    assert sum(b"Webhook" in pair.key for pair in delivered) == ORDERS
    assert {pair.version for pair in delivered} == {1}
    assert all(last_calls[pair.key.replace(b"delivered/", b"last-call/")] == pair.value for pair in delivered)
    assert receiver.slots_max <= 2
    for job, attempt in receiver.postponed:
        (failed_at,) = (at + 1 for *call, at in receiver.calls if call == [job, attempt])
        later = [at for name, number, at in receiver.calls if name == job and number > attempt]
        assert all(at >= failed_at + dispatcher.retry_seconds(attempt) for at in later)
    for period in range(first_period, int(time.time() // PERIOD_SECONDS) + 1):
        times = [at for name, _, at in receiver.calls if name == str(Digest(period))]
        assert all(at >= period * PERIOD_SECONDS + DIGEST_DELAY_SECONDS for at in times)
    return receiver


@pytest.mark.etcd_seeds(2)
async def test_each_job_takes_effect_once_under_random_faults(virtual_etcd_aio, monkeypatch):
    await run(virtual_etcd_aio, monkeypatch, virtual_etcd_aio.random_faults())


@pytest.mark.etcd_seeds(1)
async def test_a_rolling_restart_repeats_no_call(virtual_etcd_aio, monkeypatch):
    receiver = await run(virtual_etcd_aio, monkeypatch, virtual_etcd_aio.random_faults("rolling_restart"))
    assert all(attempt == 1 + ((job, 1) in receiver.postponed) for job, attempt in receiver.completed)
