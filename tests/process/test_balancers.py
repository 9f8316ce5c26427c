"""A watch, a mirror, a lock and a registration outlast restarts and partitions behind a real nginx and HAProxy."""

import re
import socket
from contextlib import AsyncExitStack, suppress

import trio

from tests.harness.relays import Relays
from tests.harness.servers import cluster_of, free_ports, lone_member, running
from tests.harness.tiers import require
from tests.harness.wire import Connection, encode_request
from tests.process.balancers import NGINX, SECONDS_MAX, listening
from trioetcd.client import EtcdError, connect

TTL = 60

HAPROXY = """
global
    maxconn 200
    nbthread 1
listen members
    mode tcp
    bind 127.0.0.1:{port}
    balance roundrobin
    timeout connect 5s
    timeout client 10m
    timeout server 10m
    retries 0
{servers}
"""


class PeerRelays(Relays):
    """Names senders by member ID. Searching /proc cannot keep up with the connections that a long cut causes."""

    async def source_of(self, accepted):
        found = re.search(rb"(?i)x-server-from: (\w+)", await accepted.socket.recv(4096, socket.MSG_PEEK))
        return found[1].decode() if found else ""

    def isolate(self, member, members):
        names = {member.name, f"{member.ID:x}"}
        others = {name for other in members for name in (other.name, f"{other.ID:x}")} - names
        self.cuts = {pair for name in names for other in others for pair in ((name, other), (other, name))}


async def eventually(call):
    """A balancer that does not know the members' health may send any single request to the wrong one."""
    while True:
        with suppress(EtcdError), trio.move_on_after(2):
            return await call()
        await trio.sleep(0.1)


class User:
    """The four blocks of one client. Any of them that fails cancels the test."""

    async def enter(self, stack, name, port, transport):
        root = await stack.enter_async_context(connect(f"127.0.0.1:{port}", transport=transport))
        self.client = client = root.namespace(f"{name}/")
        self.lock = await stack.enter_async_context(client.lock("lock", ttl=TTL))
        self.registration = await stack.enter_async_context(client.register("service", "", ttl=TTL))
        self.mirror = await stack.enter_async_context(client.mirror("service"))
        self.watch = await stack.enter_async_context(client.watch("steps/", prefix=True))
        return self

    async def check(self, step):
        await eventually(lambda: self.client.put_if_absent(f"steps/{step}", ""))
        assert (await anext(self.watch)).key == f"steps/{step}".encode()
        self.registration.update(step)
        async for _ in self.mirror.changes():
            if self.mirror.get("service") == step.encode():
                break
        assert (await eventually(lambda: self.client.txn(compare=[self.lock.guard]))).succeeded
        assert not self.lock.lost


async def disturb(servers, relays, routes):
    async def check(step):
        with trio.fail_after(SECONDS_MAX):
            async with trio.open_nursery() as nursery:
                for user in users:
                    nursery.start_soon(user.check, step)

    async with AsyncExitStack() as stack:
        users = [await User().enter(stack, *route) for route in routes]
        members = (await users[0].client.member_list()).members
        for server in servers:
            await trio.to_thread.run_sync(server.stop)
            await check(f"{server.name} is down")
            server.spawn()
            await trio.to_thread.run_sync(server.wait_ready)
        for server in servers:
            relays.isolate(next(one for one in members if one.name == server.name), members)
            await check(f"{server.name} is cut off")
            relays.cuts = set()
            await trio.to_thread.run_sync(server.wait_ready)
        await check("healed")


def test_background_work_outlasts_restarts_and_partitions_behind_nginx_and_haproxy(tmp_path):
    nginx, haproxy = require("nginx", "/usr/sbin/nginx"), require("haproxy", "/usr/sbin/haproxy")
    servers = cluster_of("trioetcd", tmp_path, count=3)
    relays, (grpc, json, tcp) = PeerRelays(servers), free_ports(3)
    upstreams = " ".join(f"server 127.0.0.1:{one.client_port} max_fails=0;" for one in servers)
    (tmp_path / "nginx.conf").write_text(
        NGINX.format(servers=upstreams, grpc=grpc, json=json, options="proxy_http_version 1.1;")
    )
    backends = "\n".join(f"    server {one.name} 127.0.0.1:{one.client_port}" for one in servers)
    (tmp_path / "haproxy.cfg").write_text(HAPROXY.format(servers=backends, port=tcp))
    routes = [("nginx-grpc", grpc, "grpc"), ("nginx-json", json, "json"), ("haproxy", tcp, "auto")]
    with (
        relays.running(),
        running(*servers),
        listening([nginx, "-p", str(tmp_path), "-c", "nginx.conf", "-e", "stderr"], json),
        listening([haproxy, "-db", "-f", str(tmp_path / "haproxy.cfg")], tcp),
    ):
        trio.run(disturb, servers, relays, routes)


async def test_streams_pass_through_nginx_with_its_default_buffering(tmp_path):
    nginx, (grpc, json) = require("nginx", "/usr/sbin/nginx"), free_ports(2)
    server = lone_member("trioetcd", tmp_path, extra=["--enable-v2"])
    config = NGINX.format(servers=f"server 127.0.0.1:{server.client_port};", grpc=grpc, json=json, options="")
    (tmp_path / "nginx.conf").write_text(config)
    with running(server), listening([nginx, "-p", str(tmp_path), "-c", "nginx.conf", "-e", "stderr"], json):
        with trio.fail_after(30):
            async with connect(f"127.0.0.1:{json}") as client, client.mirror("k", prefix=True) as mirror:
                await mirror.wait_synced((await client.put("k1", "v")).header.revision)
                assert [*mirror.values()] == [b"v"]
                async with client.history("k1") as history:
                    assert [event.value async for event in history] == [b"v"]
        with Connection(("127.0.0.1", json)) as v2:
            v2.send(encode_request("GET", "/v2/keys/k?wait=true&stream=true", None))
            assert v2.read_answer(head_only=True).status == 200
