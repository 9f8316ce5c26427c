"""Watches and mirrors of every client notice a stall behind a real nginx and Traefik, which answer pings themselves."""

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

import pytest

from tests.client.flavors import FLAVORS
from tests.harness.calls import wait_for
from tests.harness.installs import conda_program
from tests.harness.servers import cluster_of, free_ports, lone_member, running
from tests.harness.tiers import require
from tests.process.balancers import NGINX, SECONDS_MAX, listening
from trioetcd.client import EtcdError, blocking

pytestmark = pytest.mark.timeout(400)


def nginx(folder, port, servers):
    """Its own timeout would end a silent watch after a minute, so operators raise it."""
    upstreams = " ".join(f"server 127.0.0.1:{one.client_port} max_fails=0;" for one in servers)
    config = NGINX.format(servers=upstreams, grpc=port, json=free_ports(1)[0], options="")
    (folder / "nginx.conf").write_text(config.replace("grpc_pass", "grpc_read_timeout 1h; grpc_pass"))
    return [require("nginx", "/usr/sbin/nginx"), "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]


def traefik(folder, port, servers):
    members = {"loadBalancer": {"servers": [{"url": f"h2c://127.0.0.1:{one.client_port}"} for one in servers]}}
    routes = {"routers": {"all": {"rule": "PathPrefix(`/`)", "service": "members"}}, "services": {"members": members}}
    (folder / "routes.yaml").write_text(json.dumps({"http": routes}))
    return [
        conda_program("traefik"),
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        f"--entryPoints.etcd.address=127.0.0.1:{port}",
        "--entryPoints.etcd.transport.respondingTimeouts.readTimeout=0",
        "--entryPoints.etcd.transport.lifeCycle.graceTimeOut=1s",
        f"--providers.file.filename={folder / 'routes.yaml'}",
    ]


class Follower:
    """Runs a client with a watch and a mirror, which makes no calls."""

    def __init__(self, flavor, port):
        self.flavor, self.port = flavor, port
        self.watch = self.mirror = self.value = None
        self.is_wanted = True

    async def run(self):
        async with (
            self.flavor.connect(f"127.0.0.1:{self.port}", transport="grpc") as client,
            (client.within(5) if self.flavor is FLAVORS["blocking"] else client).watch("k") as self.watch,
            client.mirror("k") as self.mirror,
        ):
            while self.is_wanted:
                with suppress(TimeoutError):
                    self.value = (await self.flavor.within(5, client, self._next_event)).value

    async def _next_event(self, _client):
        return await anext(self.watch)

    def has(self, value):
        return self.value == self.mirror.get("k") == value and not self.mirror.is_stale


def wait_all(followers, condition, what):
    wait_for(lambda: all(map(condition, followers)) or None, what, seconds_max=SECONDS_MAX, every=0.1)


@contextmanager
def following(proxy, folder, servers):
    def is_routed():
        with suppress(EtcdError), blocking.connect(f"127.0.0.1:{port}", transport="grpc") as client:
            return client.status()
        return None

    (port,) = free_ports(1)
    followers = [Follower(flavor, port) for flavor in FLAVORS.values()]
    with running(*servers), listening(proxy(folder, port, servers), port), ThreadPoolExecutor(3) as pool:
        wait_for(is_routed, "a route", seconds_max=SECONDS_MAX, every=0.1)
        runs = [pool.submit(one.flavor.run, one.run) for one in followers]
        try:
            wait_all(followers, lambda one: one.mirror is not None, "the mirrors")
            yield followers
        finally:
            for one in followers:
                one.is_wanted = False
        for run in runs:
            run.result()


@contextmanager
def frozen(server):
    os.kill(server.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(server.pid, signal.SIGCONT)


def put(servers, value):
    def attempt():
        with suppress(EtcdError):
            return client.put("k", value)
        return None

    with blocking.connect([one.client_url for one in servers], timeout=5) as client:
        wait_for(attempt, "a write", seconds_max=SECONDS_MAX, every=0.1)


@pytest.mark.parametrize("proxy", [nginx, traefik])
def test_mirrors_are_stale_while_the_only_member_is_frozen_and_follow_it_across_a_restart(tmp_path, proxy):
    server = lone_member("trioetcd", tmp_path)
    with following(proxy, tmp_path, [server]) as followers:
        with frozen(server):
            wait_all(followers, lambda one: one.mirror.is_stale, "stale mirrors")
        put([server], b"thawed")
        wait_all(followers, partial(Follower.has, value=b"thawed"), "the write after the freeze")
        server.stop()
        server.spawn()
        server.wait_ready()
        put([server], b"restarted")
        wait_all(followers, partial(Follower.has, value=b"restarted"), "the write after the restart")


@pytest.mark.parametrize("proxy", [nginx, traefik])
def test_watches_and_mirrors_leave_a_frozen_member_that_the_proxy_still_chooses(tmp_path, proxy):
    servers = cluster_of("trioetcd", tmp_path, count=3)
    with following(proxy, tmp_path, servers) as followers:
        with blocking.connect(servers[0].client_url) as client:
            names = {member.ID: member.name for member in client.member_list().members}
        victim = next(one for one in servers if one.name == names[followers[0].watch.header.member_id])
        with frozen(victim):
            put([one for one in servers if one is not victim], b"elsewhere")
            wait_all(followers, partial(Follower.has, value=b"elsewhere"), "the write at another member")
