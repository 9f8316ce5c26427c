"""`history` on real members of trioetcd and etcd."""

import math
import tracemalloc
from dataclasses import replace

import pytest
import trio

from tests.client.flavors import FLAVORS
from tests.client.operations.history_model import Model, change_of, changes_of
from tests.harness.servers import cluster_of, command_of, etcd_binary, free_ports, lone_member, running
from trioetcd.api import messages as m
from trioetcd.client import PermissionDenied, Unimplemented, blocking, connect

pytestmark = pytest.mark.process
needs_old_etcd = pytest.mark.skipif(etcd_binary() is None, reason="etcd is not installed")
KINDS = ["trioetcd", "newest-etcd"]


@pytest.mark.parametrize("kind", KINDS)
async def test_a_history_matches_the_model(tmp_path, kind):
    async def kill():
        victim.kill()

    with running(*(servers := cluster_of(kind, tmp_path, count=3))):
        async with connect(servers[0].client_url) as client:
            status = await client.status()
        if status.leader == status.header.member_id:
            servers.reverse()  # without a leader, the outcome of a write would be unknown
        victim, urls = servers[0], [one.client_url for one in servers]
        async with connect(urls[1]) as writer, connect(urls) as reader:
            assert await changes_of(reader, "never") == []
            model = Model(writer, 1, value_bytes=100_000)
            for disturb in (model.compact, kill, model.compact):
                await model.write(60)
                await model.check(reader, disturb)
                for _ in range(3):
                    await model.check(reader)
            assert await changes_of(reader, "never") == []
    assert model.outcomes["complete"]


@pytest.mark.parametrize("kind", KINDS)
def test_each_client_needs_only_read_permission(tmp_path, kind):
    async def read():
        async with flavor.connect(server.client_url, credentials=("reader", "secret")) as client:
            async with client.history("a/", prefix=True) as history:
                assert (history.compact_revision, history.revision) == (3, 5)
                assert [change_of(one) async for one in history] == [
                    (3, "DELETE", b"a/1", b""),
                    (4, "PUT", b"a/1", b""),
                ]
            assert await changes_of(client, "a/never") == []
            with pytest.raises(PermissionDenied):
                await changes_of(client, "a/", range_end="c")

    with running(server := lone_member(kind, tmp_path, extra=["--bcrypt-cost=4"])):
        with blocking.connect(server.client_url) as root:
            root.put("a/1")
            root.compact(root.delete("a/1").header.revision, physical=True)
            root.put("a/1")
            root.put("b")
            for name in ("root", "reader"):
                root.call(m.AuthUserAddRequest(name=name, password="secret"))
                root.call(m.AuthRoleAddRequest(name=name))
                root.call(m.AuthUserGrantRoleRequest(user=name, role=name))
            root.call(m.AuthRoleGrantPermissionRequest(name="reader", perm=m.Permission(key=b"a/", range_end=b"a0")))
            root.call(m.AuthEnableRequest())
        for flavor in FLAVORS.values():
            flavor.run(read)


async def test_etcd_over_json_is_refused_instead_of_awaited_forever(tmp_path, monkeypatch):
    """Etcd drops the only progress request unless the replay wins a race. An empty request removes that chance."""
    monkeypatch.setattr("trioetcd.client.operations.history._SILENCE_SECONDS", 0.3)
    monkeypatch.setattr("trioetcd.client.operations.watch._PROGRESS_REQUEST", m.WatchRequest())
    with running(server := lone_member("newest-etcd", tmp_path)):
        async with connect(server.client_url, transport="json", retry_seconds=math.inf) as client:
            await client.put("other")
            with pytest.raises(Unimplemented, match="does not confirm"):
                await changes_of(client, "k")


@needs_old_etcd
async def test_the_early_progress_of_etcd_3_5_1_is_not_taken_for_the_end(tmp_path):
    with running(server := lone_member("etcd", tmp_path)):
        async with connect(server.client_url) as client:
            await client.put("k", "1")
            await client.put("other")
            async with client.history("k") as history:
                assert (await anext(history)).value == b"1"
                with pytest.raises(Unimplemented, match="does not confirm"):
                    await anext(history)


@pytest.mark.parametrize("kind", ["newest-etcd", pytest.param("etcd", marks=needs_old_etcd)])
async def test_the_proxy_of_etcd_is_refused(tmp_path, kind):
    """If another client watches the same keys, it skips from the first 1,000 revisions of a replay to the present."""
    server, (port,) = lone_member(kind, tmp_path), free_ports(1)
    addresses = [f"--{flag}=127.0.0.1:{port}" for flag in ("listen-addr", "advertise-client-url")]
    command = [*command_of("newest-etcd"), "grpc-proxy", "start", f"--endpoints={server.client_url}", *addresses]
    proxy = replace(server, command=command, client_port=port, log_path=tmp_path / "proxy.log")
    with running(server), running(proxy):
        async with connect(proxy.client_url, transport="grpc") as client:
            await client.put("k")
            with pytest.raises(Unimplemented, match="etcd's gRPC proxy"):
                await changes_of(client, "k")


async def test_memory_does_not_grow_with_the_history(tmp_path):
    async def peak_bytes(transport, count):
        async with connect(server.client_url, transport=transport) as client:
            tracemalloc.start()
            try:
                async with client.history("k", start_revision=402 - count) as history:
                    await trio.sleep(0.2)  # a slow reader lets the buffers fill
                    assert sum([1 async for _ in history]) == count
                return tracemalloc.get_traced_memory()[1]
            finally:
                tracemalloc.stop()

    with running(server := lone_member("trioetcd", tmp_path)):
        async with connect(server.client_url) as writer:
            for _ in range(400):
                await writer.put("k", bytes(250_000))
        for transport in ("grpc", "json"):
            small, large = await peak_bytes(transport, 40), await peak_bytes(transport, 400)
            assert large < small + 20e6, "the history has grown by 90 MB"
