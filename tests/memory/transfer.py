"""A leader under a memory limit takes steady writes while it sends a snapshot to a new member over a slow link."""
# ruff: noqa: T201

import time
from base64 import b64encode
from contextlib import suppress
from functools import partial
from random import Random

import trio

from tests.harness.calls import call, make_leader, status, wait_for
from tests.harness.servers import Server, free_ports, running
from tests.memory.members import limited_members, used_mib

_VALUE_BYTES = 100_000
_KEYS = 600
_TRANSFER_WRITES = 3000
_WRITE_SECONDS = 0.01
_SLOW_BYTES_PER_SECOND = 200_000


def check_transfer(limit_bytes: int, release: str | None) -> None:
    # With the default of five, these writes would need no segment beyond the limit.
    with limited_members(3, limit_bytes, release, "--log-level=info", "--max-wals=2") as (members, _):
        trio.run(_Transfer(*members).run)


class _Transfer:
    def __init__(self, leader: Server, follower: Server, new: Server) -> None:
        self._leader, self._follower, self._new = leader, follower, new
        self._random = Random(0)
        self._is_slow = True
        self._writes = self._peak_mib = 0

    async def run(self) -> None:
        new, (port,) = self._new, free_ports(1)
        for founder in (self._leader, self._follower):
            founder.command = [word.partition(f",{new.name}=")[0] for word in founder.command]
        new.command = [*new.command, f"--listen-peer-urls=http://127.0.0.1:{port}", "--initial-cluster-state=existing"]
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(trio.serve_tcp, partial(self._relay, port), new.peer_port, host="127.0.0.1"))
            await trio.to_thread.run_sync(self._add_member)
            nursery.cancel_scope.cancel()

    async def _relay(self, port: int, accepted: trio.SocketStream) -> None:
        async def copy(source: trio.SocketStream, target: trio.SocketStream) -> None:
            with suppress(trio.BrokenResourceError):  # a member has closed the connection
                async for data in source:
                    await target.send_all(data)
                    await trio.sleep(self._is_slow * len(data) / _SLOW_BYTES_PER_SECOND)
            nursery.cancel_scope.cancel()

        try:
            dialed = await trio.open_tcp_stream("127.0.0.1", port)
        except OSError:
            return  # the new member is not listening yet
        async with dialed, trio.open_nursery() as nursery:
            nursery.start_soon(copy, accepted, dialed)
            nursery.start_soon(copy, dialed, accepted)

    def _add_member(self) -> None:
        leader, new = self._leader, self._new
        with running(leader, self._follower):
            make_leader(leader, [leader, self._follower])
            self._write(_KEYS)
            call(leader, "/v3/cluster/member/add", {"peerURLs": [f"http://127.0.0.1:{new.peer_port}"]})
            new.spawn()
            try:
                self._write_until_caught_up()
            finally:
                new.kill()
                print(
                    f"Wrote {(self._writes - _KEYS) * _VALUE_BYTES // 10**6} MB, with at most {self._peak_mib} MiB.",
                    f"Snapshots sent: {self._logged('sent a snapshot')}",
                )

    def _write_until_caught_up(self) -> None:
        leader, new = self._leader, self._new
        wait_for(lambda: self._logged("sending a snapshot") or None, "the transfer", seconds_max=60, every=0.1)
        self._write(_TRANSFER_WRITES)
        assert not self._logged("sent a snapshot"), "the transfer ended before the writes"
        self._is_slow = False

        def has_caught_up() -> bool | None:
            revision = self._write(100)
            is_serving = "ready to serve client requests" in new.log_path.read_text()
            return (is_serving and int(status(new)["header"]["revision"]) > revision - 10) or None

        wait_for(has_caught_up, "the new member to catch up while writes continue", seconds_max=120)
        new.wait_ready()
        hashes = {call(one, "/v3/maintenance/hashkv", {}, seconds_max=60)["hash"] for one in (leader, new)}
        assert len(hashes) == 1, "the new member has other data"
        assert self._logged("sent a snapshot") == 1, "the new member needed another snapshot"

    def _write(self, count: int) -> int:
        """Return the last revision. Compactions keep the database smaller than the log. No request is retried."""
        for _ in range(count):
            due = time.monotonic() + _WRITE_SECONDS
            key, value = b"%d" % (self._writes % _KEYS), self._random.randbytes(_VALUE_BYTES)
            request = {"key": b64encode(key).decode(), "value": b64encode(value).decode()}
            revision = int(call(self._leader, "/v3/kv/put", request, seconds_max=60)["header"]["revision"])
            if revision % _KEYS == 50:
                call(self._leader, "/v3/kv/compaction", {"revision": revision}, seconds_max=60)
            self._writes += 1
            self._peak_mib = max(self._peak_mib, used_mib(self._leader))
            time.sleep(max(0, due - time.monotonic()))
        return revision

    def _logged(self, message: str) -> int:
        return self._leader.log_path.read_text().count(message)
