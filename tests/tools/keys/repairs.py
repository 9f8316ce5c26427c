"""Lets a test act between the writes of a command that puts keys back."""

import shlex
from itertools import batched

import trio

from tests.cli.virtual_commands import Job
from trioetcd.api import messages as m
from trioetcd.cli import main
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


def slow_down_writes(monkeypatch, world, seconds):
    async def wait(_response):
        await trio.sleep(seconds)

    after_writes(monkeypatch, world, wait)


def after_first_write(monkeypatch, world, action):
    actions = [action]

    async def act_once(_response):
        if actions:
            await actions.pop()()

    after_writes(monkeypatch, world, act_once)


class Beside(Job):
    """A command that can run beside others, because it leaves the standard streams alone. `result` is its status."""

    def __init__(self, line):
        super().__init__(line, "", {})
        self._invoke = self._call

    def _call(self):
        try:
            return main(shlex.split(self.line), standalone_mode=False) or 0
        except SystemExit as ending:
            return ending.code


async def run_together(*lines, delays=None):
    """Return the exit status of each command."""

    async def run(job, delay):
        await trio.sleep(delay)
        await job.run()

    jobs = [*map(Beside, lines)]
    async with trio.open_nursery() as nursery:
        for job, delay in zip(jobs, delays or [0] * len(jobs), strict=True):
            nursery.start_soon(run, job, delay)
    return [job.result for job in jobs]


async def use_small_cluster(world, **options):
    """Make a cluster with these options, and without authentication, the one that `world` uses."""
    world.root = await world.connect(await world.add_cluster(**options))
    world.clusters.reverse()
    world.etcd = world.clusters[0]
    world.etcd.credentials = ()


def named_command(result):
    """Return the arguments of the command with which an error ends."""
    return result.stderr.splitlines()[-1].removeprefix("  trioetcd ")
