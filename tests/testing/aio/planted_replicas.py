"""Replicated asyncio services with an outside store, each with a bug that needs a freeze or a crash, and its fix.

They were written after the odds of `random_faults` had been fixed. They use the client's defaults, and run for
`SECONDS` inside `faults`. Each returns how much work has taken effect, or raises `Violation`.
"""

import asyncio
from contextlib import suppress
from itertools import count

from tests.testing.planted_programs import ENDPOINTS, SECONDS, Violation
from trioetcd.client import EtcdError, put_op, version_of
from trioetcd.client.aio import connect


async def sleeping_call(function, *args):
    """An async driver: the request and the response each take a while."""
    await asyncio.sleep(0.01)
    try:
        return function(*args)
    finally:
        await asyncio.sleep(0.01)


CALLS = {"sleep": sleeping_call, "to_thread": asyncio.to_thread}


class StaleToken(Exception):
    pass


class Ledger:
    """An outside store of numbered invoices. With a fencing token, it refuses all earlier holders."""

    def __init__(self):
        self.invoices = []
        self._newest_token = 0

    def next_number(self, token):
        self._check(token)
        return len(self.invoices)

    def add(self, number, token):
        self._check(token)
        self.invoices.append(number)

    def _check(self, token):
        if token is not None:
            if token < self._newest_token:
                raise StaleToken
            self._newest_token = token


async def run_replicas(etcd, faults, replica):
    for name in "ab":
        etcd.spawn(replica, name)
    async with faults:
        await asyncio.sleep(SECONDS)


async def duplicate_invoice(etcd, faults, call, *, is_fixed):
    async def replica():
        async with connect(ENDPOINTS) as client:
            while True:
                with suppress(EtcdError, StaleToken):
                    async with client.lock("billing") as lock:
                        token = lock.revision if is_fixed else None
                        number = await call(ledger.next_number, token)
                        await call(ledger.add, number, token)
                await asyncio.sleep(0.5)

    ledger = Ledger()
    await run_replicas(etcd, faults, replica)
    await asyncio.sleep(2)
    if len(set(ledger.invoices)) != len(ledger.invoices):
        raise Violation(f"an invoice number was used twice: {ledger.invoices}")
    return len(ledger.invoices)


async def lost_shipment(etcd, faults, call, *, is_fixed):
    """A replica marks an order as its own, and then ships it. It reads the mark back, in case a response was lost."""

    async def ship(client, order, me):
        if is_fixed:
            await call(shipped.add, order)  # idempotent
        await client.txn(compare=[version_of(f"taken/{order}") == 0], success=[put_op(f"taken/{order}", me)])
        if await client.get_value(f"taken/{order}") == me:
            await call(shipped.add, order)

    async def replica():
        me = str(next(runs)).encode()
        async with connect(ENDPOINTS) as client:
            order = None
            while True:
                with suppress(EtcdError):
                    if order is None:
                        order = (await client.get("taken/", prefix=True, count_only=True)).count
                    await ship(client, order, me)
                    order = None
                await asyncio.sleep(0.5)

    shipped, runs = set(), count()
    await run_replicas(etcd, faults, replica)
    async with connect(ENDPOINTS) as client:
        taken = (await client.get("taken/", prefix=True, count_only=True)).count
    await asyncio.sleep(10)
    if lost := set(range(taken)) - shipped:
        raise Violation(f"the orders {sorted(lost)} were taken, but never shipped")
    return taken


PROGRAMS = (duplicate_invoice, lost_shipment)
