"""Lets a test act between the writes of a command that puts keys back."""

from itertools import batched

from trioetcd.api import messages as m
from trioetcd.client import Client, put_op

FULL = m.AlarmRequest(m.AlarmAction.ACTIVATE, 1, m.AlarmType.NOSPACE)
NOT_FULL = m.AlarmRequest(m.AlarmAction.DEACTIVATE, 1, m.AlarmType.NOSPACE)


async def contents(client):
    return {one.key: one.value async for one in client.scan("", prefix=True)}


async def put_all(client, values):
    for some in batched(values.items(), 125, strict=False):
        await client.txn(success=[put_op(key, value) for key, value in some])


async def delete(client, prefix=""):
    return (await client.delete(prefix, prefix=True)).header.revision


async def compact_all(client):
    await client.compact((await client.put("~", "")).header.revision)
    await client.delete("~")


def _has_put(ops):
    return any(op.request_put or (op.request_txn and _has_put(op.request_txn.success)) for op in ops)


def after_writes(monkeypatch, world, action):
    """Await `action(response)` after each transaction with which a command writes, before the command gets that."""

    async def txn(client, *arguments, original=Client.txn, **options):
        response = await original(client, *arguments, **options)
        if client is not world.root and _has_put(options.get("success", ())):
            await action(response)
        return response

    monkeypatch.setattr(Client, "txn", txn)


def after_first_write(monkeypatch, world, action):
    actions = [action]

    async def act_once(_response):
        if actions:
            await actions.pop()()

    after_writes(monkeypatch, world, act_once)
