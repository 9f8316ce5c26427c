"""Cuts the power of real members on real file systems. They must start again, and have every acknowledged write.

It needs root, loop devices, mkfs.ext4 and mkfs.xfs, and is skipped without them. It mounts only images that it has
created, in a private namespace. As a control, one member runs with --unsafe-no-fsync, and must fail.
"""
# ruff: noqa: T201

import argparse
import itertools
import os
import shutil
import subprocess
import sys
import tempfile
from base64 import b64encode
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.client import HTTPException
from pathlib import Path
from random import Random

from tests.harness.calls import call, wait_for
from tests.harness.namespaces import require_namespaces
from tests.harness.servers import Server, ServerError, cluster_of
from tests.harness.tiers import SKIPPED_EXIT_CODE, Unavailable
from tests.memory.deletion import interrupt_each_part
from tests.process.client import put
from tests.process.loop_disk import MKFS_OPTIONS, LoopDisk, loop_disk
from tests.process.restore_steps import Phase, outcome_of, restore_until_killed
from tests.process.snapshots import save
from trioetcd.config import MemberConfig

FLAGS = ("--snapshot-count=20", "--snapshot-catchup-entries=2", "--log-level=info")
SECONDS_MAX = 60


class NotDurable(Exception):
    """After a cut, a member does not start, or lacks an acknowledged write."""


class Rig:
    """A cluster in which `victim` has its data on the disk that loses power."""

    def __init__(self, disk: LoopDisk, servers: list[Server]) -> None:
        self.disk = disk
        self.victim, *self.others = servers
        self.data = disk.path / "new" / "data"
        self.victim.command = [*self.victim.command, f"--data-dir={self.data}"]
        self.acknowledged: dict[str, str] = {}
        self.cuts = 0

    def write(self, server: Server, count: int) -> None:
        for _ in range(count):
            number = len(self.acknowledged)
            key, value = (b64encode(one).decode() for one in (b"%d" % number, Random(number).randbytes(4000)))
            call(server, "/v3/kv/put", {"key": key, "value": value}, seconds_max=SECONDS_MAX)
            self.acknowledged[key] = value

    def cut(self) -> None:
        self.victim.kill()
        self.cuts += 1
        if self.cuts % 2:
            self.disk.commit_journal()
        self.disk.cut_power()

    def cut_when(self, is_due: Callable[[], object], what: str) -> None:
        wait_for(lambda: is_due() or None, what, seconds_max=SECONDS_MAX, every=0.001)
        self.cut()

    def restart_and_verify(self) -> None:
        try:
            start(self.victim)
        except ServerError as error:
            raise NotDurable(f"no start after cut {self.cuts}: {self.victim.exit_message() or error}") from error
        found = call(self.victim, "/v3/kv/range", {"key": "AA==", "range_end": "AA=="}, seconds_max=SECONDS_MAX)
        if lost := self.acknowledged.items() - {(one["key"], one["value"]) for one in found.get("kvs", ())}:
            raise NotDurable(f"cut {self.cuts} lost {len(lost)} of {len(self.acknowledged)} acknowledged writes")


def start(*servers: Server) -> None:
    for server in servers:
        server.spawn()
    for server in servers:
        server.wait_ready()


def first_start(rig: Rig) -> None:
    for pattern in ("trioetcd-format", "member/db/CURRENT", "member/wal/*.wal"):
        rig.victim.spawn()
        rig.cut_when(lambda pattern=pattern: any(rig.data.glob(pattern)), pattern)
        rig.restart_and_verify()
        rig.victim.kill()
        shutil.rmtree(rig.data.parent)
    first_write(rig)


def first_write(rig: Rig) -> None:
    start(rig.victim)
    rig.write(rig.victim, 1)
    rig.cut()
    rig.restart_and_verify()


def writes(rig: Rig) -> None:
    start(rig.victim)
    for total in (10, 70, 300):
        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(rig.write, rig.victim, 1000)
            rig.cut_when(lambda total=total: len(rig.acknowledged) >= total, f"{total} writes")
            with suppress(OSError, HTTPException):  # the cut has interrupted a request
                writer.result()
        rig.restart_and_verify()


def snapshot_swap(rig: Rig) -> None:
    victim, (first, second) = rig.victim, rig.others

    def start_far_behind() -> None:
        victim.stop()
        rig.write(first, 45)  # a database of more than 1 MiB would be caught up from the WAL instead
        victim.log_path.unlink()
        victim.spawn()

    start(victim, first, second)
    for line in ("applying snapshot", "applied snapshot"):
        start_far_behind()
        rig.cut_when(lambda line=line: line in victim.log_path.read_text(), line)
        rig.restart_and_verify()
    # A leader would repair a loss, so the victim must end up with the only copy of the writes that follow a swap.
    start_far_behind()
    victim.wait_ready()
    assert "applying snapshot" in victim.log_path.read_text()
    second.stop()
    rig.write(first, 3)
    first.kill()
    rig.cut()
    second.spawn()
    rig.restart_and_verify()


def moved_member(rig: Rig) -> None:
    start(rig.victim)
    rig.write(rig.victim, 50)
    call(rig.victim, "/v3/maintenance/defragment", {}, seconds_max=SECONDS_MAX)
    rig.victim.stop()
    assert any(rig.data.glob("member/db/*.ldb")), "a start rewrites the database's other files"
    elsewhere = shutil.move(rig.data.parent, rig.victim.directory / "old host")
    subprocess.run(["cp", "-a", elsewhere, rig.data.parent], check=True)
    first_write(rig)


def large_deletion(rig: Rig) -> None:
    interrupt_each_part([*rig.others, rig.victim], rig.cut)


def pending_restore(rig: Rig) -> None:
    """Cuts before each step. The WAL directory is separate, because that adds steps."""
    root, snapshot, original = rig.data.parent, rig.victim.directory / "backup.snap", rig.victim.directory / "original"
    config = MemberConfig(name=rig.victim.name, data_dir=rig.data, wal_dir=root / "wal")
    rig.victim.command = [*rig.victim.command, f"--wal-dir={config.wal_dir}"]
    start(rig.victim)
    put(rig.victim, "a", "saved")
    save(rig.victim, snapshot)
    put(rig.victim, "a", "later")
    rig.victim.stop()
    subprocess.run(["cp", "-a", root, original], check=True)
    for steps in itertools.count():
        shutil.rmtree(root)
        subprocess.run(["cp", "-a", original, root], check=True)
        subprocess.run(["sync", "--file-system", root], check=True)
        phase = restore_until_killed(snapshot, config, steps)
        rig.cut()
        if outcome_of(config, cancels=False) != "restored" and phase is not Phase.COMMAND:
            raise NotDurable(f"the cut after {steps} steps lost the pending restore")
        if phase is Phase.DONE:
            return


MEMBER_COUNTS = {first_start: 1, writes: 1, snapshot_swap: 3, moved_member: 1, large_deletion: 3, pending_restore: 1}


def survives(scenario: Callable[[Rig], None], kind: str, *, count: int, is_unsafe: bool) -> bool:
    unsafe = ["--unsafe-no-fsync"] if is_unsafe else []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="power-cuts-")))
        servers = cluster_of("trioetcd", folder, count=count, extra=[*FLAGS, *unsafe])
        rig = Rig(stack.enter_context(loop_disk(folder, kind)), servers)
        try:
            scenario(rig)
        except NotDurable as error:
            print(kind, scenario.__name__, *unsafe, f"is not durable: {error}", flush=True)
            return False
        finally:
            for server in servers:
                if server.process is not None:
                    server.kill()
    print(kind, scenario.__name__, *unsafe, f"is durable: {rig.cuts} cuts, {len(rig.acknowledged)} writes", flush=True)
    return True


def passes_on(kind: str, *, is_unsafe: bool) -> bool:
    results = [survives(one, kind, count=count, is_unsafe=is_unsafe) for one, count in MEMBER_COUNTS.items()]
    print("The control must not be durable:")
    return not survives(first_write, kind, count=1, is_unsafe=True) and all(results)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests power-cuts", description=__doc__)
    parser.add_argument("--fs", nargs="+", choices=[*MKFS_OPTIONS], default=[*MKFS_OPTIONS], help="the file systems")
    parser.add_argument("--unsafe-no-fsync", action="store_true", help="pass it to all members, so that the run fails")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    try:
        if not arguments.in_namespace:
            require_namespaces()
            command = [sys.executable, "-m", __spec__.name, *sys.argv[1:], "--in-namespace"]
            os.execvp("unshare", ["unshare", "--mount", "--propagation=private", *command])
        has_passed = all(passes_on(kind, is_unsafe=arguments.unsafe_no_fsync) for kind in arguments.fs)
    except Unavailable as reason:
        print(f"SKIPPED power-cuts: {reason}")
        return SKIPPED_EXIT_CODE
    print("PASSED" if has_passed else "FAILED")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
