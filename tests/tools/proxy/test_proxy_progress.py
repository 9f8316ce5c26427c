"""No watch keeps the proxy from answering another client's progress requests.

etcd ignores such a request while a watch on its stream starts after the current revision.
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import trio
from trio.testing import MockClock

from tests.harness.servers import free_ports, lone_member, running
from tests.node.limits.limited import limited
from tests.tools.proxy.rig import create, drain, proxied, raw_client, values, watchers
from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster

PROGRESS = m.WatchRequest(progress_request=m.WatchProgressRequest())


@contextmanager
def proxy_of(url: str) -> Iterator[int]:
    (port,) = free_ports(1)
    flags = [f"--endpoints={url}", f"--listen-addr=127.0.0.1:{port}"]
    command = [sys.executable, "-m", "trioetcd", "grpc-proxy", "start", *flags]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as process:
        try:
            assert b"ready to proxy client requests" in process.stderr.readline()
            yield port
        finally:
            process.kill()


@pytest.mark.process
@pytest.mark.parametrize("cause", ["the next revision", "a later revision", "a reconnection"])
async def test_progress_requests_are_answered_in_front_of_an_idle_etcd(cause: str, tmp_path) -> None:
    etcd = lone_member("newest-etcd", tmp_path)
    with running(etcd), proxy_of(etcd.client_url) as port, trio.fail_after(60):
        async with raw_client(await trio.open_tcp_stream("127.0.0.1", port)) as proxy:
            revision = (await proxy.call(m.PutRequest(key=b"b", value=b"0"))).header.revision
            start = {"the next revision": revision + 1, "a later revision": revision + 2}.get(cause, 0)
            async with proxy.stream(create(b"b", start_revision=start)) as other, proxy.stream(create()) as own:
                assert [(await one.receive()).created for one in (other, own)] == [True, True]
                if cause == "a reconnection":
                    etcd.kill()
                    etcd.spawn()
                    await trio.to_thread.run_sync(etcd.wait_ready)
                own.send(PROGRESS)
                response = await own.receive()
                assert (response.watch_id, response.header.revision) == (-1, revision)
                for value in (b"1", b"2"):
                    await proxy.call(m.PutRequest(key=b"b", value=value))
                received = []
                while b"2" not in received:
                    received += values([await other.receive()])
                assert received == ([b"2"] if cause == "a later revision" else [b"1", b"2"])


@pytest.mark.parametrize("write_after_seconds", [0.45, 0.55, 0.65, 0.75])
async def test_a_write_and_a_compaction_while_a_watch_is_replaced_lose_nothing(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, write_after_seconds: float
) -> None:
    monkeypatch.setattr("trioetcd.storage.mvcc.watch_stream.WatchStream.request_progress", lambda _: None)  # as etcd
    async with MemoryCluster(1) as cluster, proxied(cluster, rtt=0.1) as proxy:
        start = (await proxy.call(m.PutRequest(key=b"b"))).header.revision + 1
        async with proxy.stream(create(start_revision=start)) as stream:
            assert (await stream.receive()).created
            stream.send(PROGRESS)
            await trio.sleep(write_after_seconds)
            for value in ("1", "2"):
                await cluster.client.put("a", value)
            await cluster.client.compact(start + 1)
            await trio.sleep(1)
            await cluster.client.put("a", "3")
            assert values(await drain(stream)) == [b"1", b"2", b"3"]
            assert watchers(cluster) == 1


async def test_watches_from_the_next_revision_can_fill_a_limit_on_watchers(autojump_clock: MockClock, tmp_path) -> None:
    async with limited(tmp_path, "default:\n  watchers: 3\n") as world, proxied(world.cluster, rtt=0.01) as proxy:
        start = (await proxy.call(m.PutRequest(key=b"b"))).header.revision + 1
        async with proxy.stream(create(start_revision=start)) as stream:
            assert not (await stream.receive()).canceled
            for key in (b"c", b"d"):
                stream.send(create(key, start_revision=start))
                assert not (await stream.receive()).canceled
            stream.send(PROGRESS)
            assert (await stream.receive()).watch_id == -1
