"""With default flags, three members serve locks and rewritten keys whose history is ten times their memory quota."""
# ruff: noqa: T201

import subprocess
from collections import Counter
from pathlib import Path

import trio

from tests.harness.calls import call, wait_for
from tests.harness.servers import Server, lone_member, running
from tests.memory.filling import SECONDS_MAX, check_hashes, metric, report, revision_of
from tests.memory.members import equal_members
from tests.memory.refusals import CLI, init_standby, replicating, run_cli
from trioetcd.client import Client, connect, delete_op, put_op

_QUOTAS = 10
_LOCKERS = 4
_JOBS, _NAME_BYTES = 10, 16_000  # with short names, the history would need 15 million revisions
_REWRITTEN_KEYS = 20
_EVERYTHING = {"key": "AA==", "range_end": "AA=="}


def check_unattended(limit_bytes: int, seconds: float) -> None:
    with equal_members(3, limit_bytes, separate=1) as everyone, running(*(members := everyone[:3])):
        standby, folder = everyone[3], members[0].directory / "backup"
        init_standby(members[0], standby)
        backup_command = [*CLI, "backup", "run", str(folder), "--endpoints", members[0].client_url]
        with running(standby), replicating(members[0], standby), subprocess.Popen(backup_command) as backup:
            try:
                trio.run(_serve, everyone, seconds)
                _wait_for_backup(members[0], folder)
            except BaseException:
                print(*(f"-- {member.directory}/{member.name}\n{member.log_tail(40)}" for member in everyone), sep="\n")
                raise
            finally:
                backup.terminate()
        assert backup.returncode == 0
        logs = "".join(member.log_path.read_text() for member in everyone)
        assert "NOSPACE" not in logs
        check_hashes(members)
        report(f"{logs.count('compacted the oldest history')} compactions, and no refusal", members)
        _check_restore(members[0], folder)


async def _serve(everyone: list[Server], seconds: float) -> None:
    """No request is retried. A slow host takes longer, and still writes the whole history."""
    members, done, began = everyone[:3], Counter[str](), trio.current_time()
    locks = int(_QUOTAS * metric(members[0], "trioetcd_memory_quota_bytes") / (_JOBS * _NAME_BYTES) / _LOCKERS) + 1

    async def take_locks(client: Client, number: int) -> None:
        for turn in range(locks):
            async with client.lock(f"/locks/{number // 2}") as lock:
                keys = [put_op(f"/state/{key}", str(turn)) for key in range(_REWRITTEN_KEYS)]
                keys += [put_op(f"/jobs/{number}/{turn}/{job}".ljust(_NAME_BYTES, "x"), "") for job in range(_JOBS)]
                keys.append(delete_op(f"/jobs/{number}/{turn - 1}/", prefix=True))
                assert (await client.txn(compare=[lock.guard], success=keys)).succeeded, "a lock was lost"
            done["locks"] += 1
            await trio.sleep_until(began + seconds * (turn + 1) / locks)

    async def work(number: int) -> None:
        async with connect(members[number % 3].client_url, timeout=SECONDS_MAX) as client, client.lease(12) as lease:
            await client.put(f"/sessions/{number}", "", lease=lease.id)
            await take_locks(client, number)
            assert (await client.get(f"/sessions/{number}")).kvs, "a session was lost"

    async with trio.open_nursery() as nursery:
        for number in range(_LOCKERS):
            nursery.start_soon(work, number)
        while done["locks"] < locks * _LOCKERS:
            await trio.sleep(min(seconds / 10, 60))
            report(f"{trio.current_time() - began:.0f} s: {done['locks']:,} of {locks * _LOCKERS:,} locks", everyone)


def _wait_for_backup(member: Server, folder: Path) -> None:
    def has_all() -> bool | None:
        listed = subprocess.run([*CLI, "backup", "list", str(folder)], capture_output=True, text=True, check=True)
        return str(revision_of(member)) in listed.stdout or None

    wait_for(has_all, "the backup to catch up", seconds_max=SECONDS_MAX, every=5)


def _check_restore(source: Server, folder: Path) -> None:
    restored = lone_member("trioetcd", folder.with_name("restored"))
    run_cli("backup", "restore", str(folder), snapshot := str(folder.with_name("restored.snap")))
    own = [flag for flag in restored.command if flag.startswith(("--data-dir", "--name", "--initial-"))]
    run_cli("snapshot", "restore", snapshot, *own)
    with running(restored):
        expected, found = (
            call(one, "/v3/kv/range", _EVERYTHING, seconds_max=SECONDS_MAX) for one in (source, restored)
        )
    assert found["kvs"] == expected["kvs"]
    print(f"The backup restores all {len(found['kvs'])} keys of revision {expected['header']['revision']}")
