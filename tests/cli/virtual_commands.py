"""Runs real command lines against simulated clusters, on virtual time and through a relay that can disturb requests.

A command parses its arguments and then starts an event loop. Here it runs in a greenlet instead, and hands its async
function to the loop of the simulation.
"""

import shlex
import sys
from contextlib import ExitStack, asynccontextmanager, chdir, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest.mock import patch

import trio
from click.testing import CliRunner
from greenlet import getcurrent, greenlet

from tests.client.disturbances import Relay
from trioetcd.cli import main
from trioetcd.client.blocks import background
from trioetcd.client.transport import NoGrpc
from trioetcd.log import LogSink
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import START_OF_TIME
from trioetcd.testing.virtual import VirtualEtcd

OUTAGE_SECONDS = 15
_HOSTS = ("abc", "xyz")
"""The host names of each cluster's members. A single member stands behind all three, which is faster than three."""
_SETTINGS = {"heartbeat_interval_ms": 500, "election_timeout_ms": 2500, "wal_segment_bytes": 50_000}


class Job:
    """A command line. `result` is click's, once the command has exited."""

    def __init__(self, line, stdin, variables):
        self.line, self.result = line, None
        self._invoke = partial(
            CliRunner().invoke, main, shlex.split(line), input=stdin, env=variables, catch_exceptions=False
        )
        self._scope, self._exited = trio.CancelScope(), trio.Event()

    @property
    def stdout(self):
        return sys.stdout.buffer.getvalue().decode() if self.result is None else self.result.stdout

    async def run(self):
        program = greenlet(self._invoke)
        self.result = step = program.switch()
        if not program.dead:
            self.result, ending = None, KeyboardInterrupt()
            try:
                with self._scope:
                    await step()
                    ending = None
            except (Exception, SystemExit) as error:  # noqa: BLE001 # the command's own wrapper gets it
                ending = error
            finally:
                self.result = program.switch() if ending is None else program.throw(ending)
        self._exited.set()

    async def wait(self):
        await self._exited.wait()
        return self.result

    async def interrupt(self):
        self._scope.cancel()
        return await self.wait()


class World:
    """`etcd` is the cluster at `endpoints(0)`, and `root` is an undisturbed client of it."""

    def __init__(self, nursery, etcd, root, wire):
        self.etcd, self.root, self.wire = etcd, root, wire
        self.clusters, self.relay, self.temporary = [etcd], None, None
        self._nursery = nursery

    async def add_cluster(self, **options):
        size = len(self.etcd.endpoints)
        other = VirtualEtcd(size)
        other.cluster = MemoryCluster(size, seed=1, initial_cluster_token="other", **_SETTINGS | options)
        self.clusters.append(await self._nursery.start(_hold, other.running()))
        return other

    async def connect(self, etcd, **options):
        return await self._nursery.start(_hold, etcd.connect(**options))

    @staticmethod
    def endpoints(cluster):
        return ",".join(f"http://{host}:2379" for host in _HOSTS[cluster])

    def job(self, line, stdin=""):
        """Only one command can run at a time, because each replaces the standard streams."""
        variables = {"ETCDCTL_ENDPOINTS": self.endpoints(0), "ETCDCTL_USER": ":".join(self.etcd.credentials)}
        return Job(line, stdin, variables)

    async def run(self, line, stdin=""):
        await (job := self.job(line, stdin)).run()
        return job.result

    async def succeed(self, line, stdin=""):
        result = await self.run(line, stdin)
        assert result.exit_code == 0, f"{line}: {result.output}"
        return result.stdout

    @asynccontextmanager
    async def running(self, line):
        async with background() as nursery:
            nursery.start_soon((job := self.job(line)).run)
            await trio.sleep(0.001)
            yield job
            await job.interrupt()

    def _locate(self, endpoint):
        for etcd, hosts in zip(self.clusters, _HOSTS, strict=False):
            if endpoint.host in hosts:
                return etcd, hosts.index(endpoint.host) % len(etcd.endpoints)
        return self.etcd, int(endpoint.host.rpartition(".")[2]) - 1

    async def dial(self, endpoint):
        etcd, number = self._locate(endpoint)
        return await etcd.cluster.network.dial("client", f"http://10.0.0.{number + 1}:2379")

    @asynccontextmanager
    async def cut_off(self, endpoint):
        etcd, number = self._locate(endpoint)
        await etcd.partition(number)
        yield
        await etcd.heal()

    def network(self, _tls, *, has_grpc, **_):
        async def refuse(_endpoint):
            await trio.lowlevel.checkpoint()
            raise NoGrpc("this endpoint serves only JSON")

        return refuse if has_grpc and self.wire == "json" else self.relay.open_stream


async def _hold(context, *, task_status):
    async with context as value:
        task_status.started(value)
        await trio.sleep_forever()


def _hand_over(function):
    getcurrent().parent.switch(function)


async def _run_inline(work, *arguments, **_):
    """Virtual time would pass while a thread works."""
    await trio.lowlevel.checkpoint()
    return work(*arguments)


@contextmanager
def _simulated(world):
    seeds = Random(0)
    replacements = {
        "trioetcd.cli.ctl.command.run_interruptibly": _hand_over,
        "trioetcd.client.client.network": world.network,
        "trioetcd.tools.pages.network": world.network,
        "trio.to_thread.run_sync": _run_inline,
        "trioetcd.cli.replication.runtime.time": SimpleNamespace(time=lambda: START_OF_TIME + trio.current_time()),
        "trioetcd.cli.replication.runtime.open_sink": lambda *_, **__: _Stderr(),
    }
    for module in ("client.client", "cli.ctl.command", "cli.ctl.mirror", "cli.replication.runtime"):
        replacements[f"trioetcd.{module}.Random"] = lambda: Random(seeds.random())
    with ExitStack() as stack:
        stack.enter_context(chdir(stack.enter_context(TemporaryDirectory())))
        # Simulated clusters have the same ID, so one test's `undo` would continue that of another.
        world.temporary = Path(stack.enter_context(TemporaryDirectory(prefix="a folder")))
        replacements["tempfile.tempdir"] = str(world.temporary)
        for target, replacement in replacements.items():
            stack.enter_context(patch(target, replacement))
        yield


class _Stderr(LogSink):
    def write(self, line):
        sys.stderr.write(line.decode())


@asynccontextmanager
async def open_world(size=1, wire="grpc"):
    async with (
        VirtualEtcd(size, auth=True, **_SETTINGS).running() as etcd,
        etcd.connect() as root,
        background() as nursery,
    ):
        world = World(nursery, etcd, root, wire)
        world.relay = Relay(nursery, world.dial, cut_off=world.cut_off, outage_seconds=OUTAGE_SECONDS)
        with _simulated(world):
            yield world
