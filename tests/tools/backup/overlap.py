"""Overlaps two backups on one bucket, whose server obeys, ignores or rejects `If-None-Match`.

The first backup stalls before a chosen request, and the second starts then. A seed decides the length of the stall,
the latency of every other request, which responses are lost, and whether the first backup is killed instead.
"""

import tempfile
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue
from random import Random
from typing import Any
from unittest.mock import patch

import trio
from obstore.exceptions import GenericError
from obstore.store import MemoryStore

from tests.harness.object_storage import new_key
from tests.tools.standby.history import keys_of
from tests.tools.standby.rig import Pair, machine_of, open_pair
from trioetcd.client.blocks import background
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.testing.simulation import simulate
from trioetcd.tools.backup.archive import BackupError
from trioetcd.tools.backup.generation import Archive
from trioetcd.tools.backup.job import Backup
from trioetcd.tools.backup.recording import Schedule
from trioetcd.tools.backup.restore import restore
from trioetcd.tools.backup.selection import Target, choose
from trioetcd.tools.backup.stores.bucket import Bucket
from trioetcd.tools.backup.stores.encryption import decrypt_with, encrypt_to
from trioetcd.tools.backup.verification import Verification

CONDITIONS = ("obeys", "ignores", "rejects")
STEPS = 40
"""Enough requests for a backup to start, record changes, and complete its second generation."""
_thread = threading.local()


class Server:
    """Replaces obstore's S3 client. Requests from `Process.run_blocking` wait for their turn."""

    def __init__(self, condition: str) -> None:
        self._condition, self._objects = condition, MemoryStore()

    def put(self, name: str, data: Any, *, mode: str = "overwrite", **_: object) -> None:
        is_response_lost = self._wait()
        if mode == "create" and self._condition == "rejects":
            raise GenericError("Server returned non-2xx status code: 501 Not Implemented")
        self._objects.put(name, data, mode=mode if self._condition == "obeys" else "overwrite")
        if is_response_lost:
            raise GenericError("the response was lost")

    def list_with_delimiter(self, folder: str | None) -> Any:
        self._wait()
        return self._objects.list_with_delimiter(folder)

    def get(self, name: str, **options: Any) -> Any:
        self._wait()
        return self._objects.get(name, **options)

    def _wait(self) -> bool:
        return getattr(_thread, "wait", lambda: False)()


class Process:
    """Only one thread runs at a time, so a seed fixes the order of the requests."""

    def __init__(self, random: Random, stall_step: int | None = None) -> None:
        self.stalled, self.scope = trio.Event(), trio.CancelScope()
        self.is_killed = False
        self._random, self._stall_step, self._step = random, stall_step, -1

    async def run_blocking(self, work: Callable[[], Any]) -> Any:
        is_waiting, turns = SimpleQueue(), SimpleQueue()

        def wait() -> bool:
            is_waiting.put(True)
            is_response_lost = turns.get()
            if self.is_killed:
                raise GenericError("the process was killed")
            return is_response_lost

        await trio.lowlevel.checkpoint()
        with ThreadPoolExecutor(1, initializer=lambda: setattr(_thread, "wait", wait)) as pool:
            future = pool.submit(work)
            future.add_done_callback(lambda _: is_waiting.put(False))
            while is_waiting.get():
                with trio.CancelScope(shield=True):
                    await self._delay()
                turns.put(self._random.random() < 0.02)
        return future.result()

    async def _delay(self) -> None:
        self._step += 1
        if self._step != self._stall_step:
            await trio.sleep(self._random.uniform(0, 0.05))
            return
        self.stalled.set()
        if self._random.random() < 0.2:
            self.is_killed = True
            self.scope.cancel()
        await trio.sleep(self._random.choice([self._random.uniform(0, 0.2), 2]))


async def _overlap(pair: Pair, random: Random, step: int, *, is_encrypted: bool) -> Counter[str]:
    key = pair.snapshot.with_name("key")
    encrypt = encrypt_to([new_key(key)])
    source, jobs, reported, reached = machine_of(pair.source), [], set(), Counter()
    states = {source.store.revision: keys_of(source)}

    async def back_up(process: Process) -> None:
        job = Backup(
            source=pair.source_client,
            store=Bucket("s3://bucket"),
            schedule=Schedule(snapshot_seconds=3, retention_seconds=1e6, upload_seconds=random.uniform(0.4, 1.5)),
            runtime=pair.runtime._replace(run_blocking=process.run_blocking),
            encrypt=encrypt if is_encrypted else None,
        )
        jobs.append(job)
        with process.scope:
            try:
                await job.run()
            except BackupError as error:
                if "run only one backup per destination" not in str(error):
                    raise
                reached["exit"] += 1

    async def write() -> None:
        revision = (await pair.source_client.put("k", str(len(states)))).header.revision
        states[revision] = keys_of(source)
        for _ in range(10):
            await trio.sleep(0.03)
            reported.update(job.status().revision for job in jobs)

    async def start_both() -> None:
        nursery.start_soon(back_up, first)
        await first.stalled.wait()
        await back_up(Process(random))

    first = Process(random, step)
    with trio.fail_after(60):
        async with background() as nursery:
            nursery.start_soon(start_both)
            while len(jobs) < 2:
                await write()
            goal = max(states) + 12
            while max(reported) < goal:  # one of the two must keep saving
                await write()
    reported.update(job.status().revision for job in jobs)
    archive = Archive(Bucket("s3://bucket"), decrypt_with([key]))
    assert Verification(archive, lambda _: None).run().problems == []
    assert choose(archive, Target())[0].revision >= max(reported)
    for revision in sorted(reported - {0}):
        machine, _ = restore(choose(archive, Target(revision))[0], MemoryEngine())
        assert keys_of(machine) == states[revision], f"revision {revision} was restored with other data"
        reached["restored revision"] += 1
    for number in archive.numbers():
        reached["contested number"] += sum(name.startswith("claim-") for name in archive.names_in(number)) > 1
    return reached


def run_overlap(condition: str, step: int, *, is_encrypted: bool, seed: int) -> Counter[str]:
    async def main() -> Counter[str]:
        async with open_pair(Path(folder), seed=seed) as pair:
            return await _overlap(pair, Random(seed), step, is_encrypted=is_encrypted)

    with (
        tempfile.TemporaryDirectory() as folder,
        patch("trioetcd.tools.backup.stores.bucket.S3Store", return_value=Server(condition)),
    ):
        return simulate(main, seed=seed)


def run_seed(seed: int) -> Counter[str]:
    """Consecutive seeds cover every step, on every kind of server, with and without encryption."""
    case, step = divmod(seed, STEPS)
    return run_overlap(CONDITIONS[case % 3], step, is_encrypted=case % 2 == 1, seed=seed)
