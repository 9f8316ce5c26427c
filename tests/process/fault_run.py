"""Inject faults into three real members with mutual TLS, and check the Go client's history with Porcupine."""
# ruff: noqa: T201

from __future__ import annotations

import argparse
import os
import resource
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

from tests.harness.calls import call, wait_leader
from tests.harness.certificates import Certificates
from tests.harness.programs import program
from tests.harness.releases import RELEASES, earlier_command, extract_earlier_version
from tests.harness.servers import Server, cluster_of, running, trioetcd_command

FLAGS = ["--snapshot-count=100", "--experimental-snapshot-catchup-entries=10"]
KINDS = ("kill", "kill_all", "pause", "slow_disk", "fail_writes", "stop")


class ProcessFaults:
    """Each fault lasts for `seconds` and leaves all members running."""

    def __init__(self, servers: list[Server]) -> None:
        self._servers = servers

    def kill(self, server: Server, seconds: float) -> None:
        server.kill()
        time.sleep(seconds)
        server.spawn()

    def kill_all(self, _: Server, seconds: float) -> None:
        for server in self._servers:
            server.process.kill()
        for server in self._servers:
            self.kill(server, seconds / 3)

    def stop(self, server: Server, seconds: float) -> None:
        assert server.stop() == 0, server.log_tail()
        time.sleep(seconds)
        server.spawn()

    def pause(self, server: Server, seconds: float) -> None:
        server.process.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        server.process.send_signal(signal.SIGCONT)

    def slow_disk(self, server: Server, seconds: float) -> None:
        """Restart the member with slow fsyncs, which last until its next restart."""
        server.delay_fsync(50)
        self.kill(server, seconds)
        server.wrapper = ()

    def fail_writes(self, server: Server, seconds: float) -> None:
        """Make all file writes fail, much as on a full disk."""
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (0, 0))
        with suppress(subprocess.TimeoutExpired):
            server.process.wait(seconds)
        self.kill(server, 0)


def inject_faults(servers: list[Server], seconds: float, random: Random) -> Iterator[str]:
    faults, end, kinds = ProcessFaults(servers), time.monotonic() + seconds, []
    while time.monotonic() < end:
        kinds = kinds or random.sample(KINDS, len(KINDS))
        time.sleep(random.uniform(1, 3))
        kind = kinds.pop()
        getattr(faults, kind)(random.choice([wait_leader(servers), random.choice(servers)]), random.uniform(0, 4))
        for server in servers:
            server.wait_ready()
        yield kind


def upgrade(servers: list[Server]) -> None:
    for server in servers:
        time.sleep(2)
        server.use_program(trioetcd_command())
        ProcessFaults(servers).stop(server, 0)
        server.wait_ready()


def check_hashes(servers: list[Server]) -> None:
    revision = min(int(call(server, "/v3/kv/range", {"key": "AA=="})["header"]["revision"]) for server in servers)
    hashes = [call(server, "/v3/maintenance/hashkv", {"revision": revision})["hash"] for server in servers]
    assert revision > 1, "no write succeeded"
    assert len(set(hashes)) == 1, f"the members' hashes differ at revision {revision}: {hashes}"
    print(f"Hashes are equal at revision {revision}")


def run(folder: Path, *, seconds: float, seed: int, upgrade_from: str | None = None) -> None:
    recorder, checker = program("history"), program("porcupine")
    servers, certificates = cluster_of("trioetcd", folder, count=3, extra=FLAGS), Certificates(folder)
    certificates.secure(servers)
    if upgrade_from is not None:
        release = earlier_command(extract_earlier_version(folder / "release", upgrade_from))
        for server in servers:
            server.use_program(release)
    command, environment = [recorder, *(server.client_url for server in servers)], os.environ | certificates.variables
    with (
        running(*servers),
        (folder / "history.jsonl").open("w+") as history,
        (folder / "client.log").open("w") as log,
        subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=history, stderr=log) as client,
    ):
        try:
            if upgrade_from is not None:
                upgrade(servers)
            print("Faults:", dict(Counter(inject_faults(servers, seconds, Random(seed)))))
            client.stdin.close()
            assert client.wait(60 + seconds) == 0, "the client failed"
        finally:
            client.kill()
        check_hashes(servers)
        history.seek(0)
        subprocess.run([checker], stdin=history, check=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.process.fault_run", description=__doc__)
    parser.add_argument("--seconds", type=float, default=1200)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="selects faults, but not timing")
    parser.add_argument("--upgrade-from", choices=RELEASES, help="start with a rolling upgrade from this release")
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="fault-run-"))
    print(f"Seed {arguments.seed}. After a failure, the logs, data and history are in {folder}", flush=True)
    run(folder, **vars(arguments))
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
