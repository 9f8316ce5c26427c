"""Operator mistakes around a backup in a bucket: restarts, duplicates, and a wiped, restored or forced source.

Each write stores a unique token, so a restored state names its place in the tree of all histories. The real commands
must keep three rules:

- A default restore that prints no warning includes everything that any generation holds.
- Until the source is replaced, no command claims that it was. With an identity, none even warns.
- When a restore asks for `--generation`, that flag works for each generation that it names.
"""

import re
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
import trio

from tests.tools.backup.backups import Backups
from tests.tools.standby.rig import Pair, open_pair, save_snapshot, start_from
from trioetcd.api import messages as m
from trioetcd.api.proto_codec import decode
from trioetcd.client import Compacted, EtcdError, put_op
from trioetcd.client.blocks import background
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.storage.identity.history import NO_HISTORY
from trioetcd.testing.simulation import simulate
from trioetcd.tools.backup.archive import BackupError


@contextmanager
def hidden_identity(*, is_hidden: bool) -> Iterator[None]:
    """Make the source look like etcd to the backup."""

    async def fetch_nothing(_: object) -> object:
        return NO_HISTORY

    with pytest.MonkeyPatch.context() as patch:
        if is_hidden:
            patch.setattr("trioetcd.tools.backup.recording.fetch_history", fetch_nothing)
            patch.setattr("trioetcd.tools.backup.job.history_of", lambda _: NO_HISTORY)
        yield


@contextmanager
def without_takeover() -> Iterator[None]:
    """Let backups ignore each other, as they do up to release 0.7.0."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("trioetcd.tools.backup.takeover.Takeover._find_newest", lambda _: None)
        yield


async def replace_source(pair: Pair, snapshot: Path | None) -> None:
    """Restore or wipe the source. It keeps its flags, and therefore its cluster ID."""
    if snapshot is None:
        for member in pair.source.members:
            await member.stop()
            member.wipe()
        await pair.source.start_all()
        await pair.source.wait_leader()
    else:
        await start_from(pair.source, snapshot, lambda _: None)
    await pair.source_client.get("reconnect")


class Mistakes:
    def __init__(self, archive: Backups, random: Random, *, has_identity: bool) -> None:
        self.reached: Counter[str] = Counter()
        self._archive, self._pair, self._random, self._has_identity = archive, archive.pair, random, has_identity
        self._parents: dict[bytes, bytes] = {}
        self._snapshots: list[Path] = []
        self._jobs: list[trio.CancelScope] = []
        self._was_replaced = False

    async def run(self) -> None:
        random = self._random
        await self._write()
        async with background() as self._nursery:
            self._start_backup()
            for step in range(16):
                actions = [self._restart_backup, self._stop_backup, self._duplicate_backup, self._restart_source]
                actions += [self._compact, self._compact, self._save]
                if step > 7:
                    actions += [self._wipe, self._restore, self._force]
                action = random.choice(actions)
                self.reached[action.__name__.strip("_")] += 1
                await action()
                for _ in range(random.choice([0, 1, 3, 12])):
                    await self._write()
                await trio.sleep(random.choice([0, 0.5, 3]))
                if step % 4 == 3:
                    self._check()
            await self._restart_backup()
            await trio.sleep(3)
        self._check()

    async def _write(self) -> None:
        client, token = self._pair.source_client, b"%d" % len(self._parents)
        self._parents[token] = next((kv.value for kv in (await client.get("token")).kvs), b"")
        extra = [put_op(token, token)] if self._random.random() < 0.2 else []
        with suppress(EtcdError):
            await client.txn(success=[put_op("token", token), *extra])
        await trio.sleep(0.05)

    def _start_backup(self) -> None:
        async def run(scope: trio.CancelScope) -> None:
            with scope:
                try:
                    await self._archive.job(upload_seconds=1, snapshot_seconds=self._random.choice([8, 1000])).run()
                except BackupError as error:
                    if "run only one backup per destination" not in str(error):
                        raise

        self._jobs.append(trio.CancelScope())
        self._nursery.start_soon(run, self._jobs[-1])

    async def _stop_backup(self) -> None:
        while self._jobs:
            self._jobs.pop().cancel()
        await trio.sleep(0.01)

    async def _restart_backup(self) -> None:
        await self._stop_backup()
        self._start_backup()

    async def _duplicate_backup(self) -> None:
        self._start_backup()

    async def _compact(self) -> None:
        client = self._pair.source_client
        with suppress(Compacted):
            revision = (await client.get("token")).header.revision - self._random.randrange(3)
            await client.compact(max(revision, 1), physical=self._random.random() < 0.7)

    async def _save(self) -> None:
        path = self._pair.snapshot.with_name(f"saved-{len(self._snapshots)}")
        self._snapshots.append(await save_snapshot(self._pair.source_client, path))

    async def _restart_source(self, *, is_forced: bool = False) -> None:
        (member,) = self._pair.source.members
        await member.stop()
        member.config = replace(member.config, force_new_cluster=is_forced)
        await member.start()
        member.config = replace(member.config, force_new_cluster=False)
        await self._pair.source_client.get("reconnect")

    async def _force(self) -> None:
        await self._restart_source(is_forced=True)

    async def _wipe(self) -> None:
        self._was_replaced = True
        await replace_source(self._pair, None)

    async def _restore(self) -> None:
        self._was_replaced = True
        await replace_source(self._pair, self._random.choice([self._pair.snapshot, *self._snapshots]))

    def _restored_token(self) -> bytes:
        with open_source(self._archive.output) as source:
            kvs = [decode(m.KeyValue, record) for _, record in source.database.items(b"key")]
        return next((kv.value for kv in reversed(kvs) if kv.key == b"token"), b"")

    def _check(self) -> None:
        archive = self._archive
        output = archive.restore(code=None)
        if "contains no backup" in output:
            return
        self.reached["restores"] += 1
        if not self._was_replaced:
            assert "or replaced" not in output + archive.verify(), f"a restart was taken for a replacement: {output}"
            assert output.startswith("Restored") or not self._has_identity, f"the identity proved nothing: {output}"
        if output.startswith("Restored"):
            ancestors = [self._restored_token()]
            while ancestors[-1]:
                ancestors.append(self._parents[ancestors[-1]])
            for name in re.findall(r"generation-(\d+): revisions", archive.list()):
                archive.restore(f"--generation={name}")
                assert self._restored_token() in ancestors, f"generation {name} has writes that this lacks: {output}"
        elif "Restored" in output:
            self.reached["warnings"] += 1
            assert output.startswith("Warning"), output
        else:
            self.reached["refusals"] += 1
            assert "choose one with --generation" in output, output
            for name, last in re.findall(r"generation-(\d+): revisions \d+ to (\d+)", output):
                assert f"Restored revision {last} " in archive.restore(f"--generation={name}")


def run_seed(seed: int) -> Counter[str]:
    reached: Counter[str] = Counter()

    async def run(folder: Path, patch: pytest.MonkeyPatch) -> None:
        async with open_pair(folder, seed=seed) as pair:
            await pair.standby.members[0].stop()
            archive = Backups(pair)
            archive.use_objects(patch)
            if seed & 2:
                archive.use_encryption()
            mistakes = Mistakes(archive, Random(seed), has_identity=not seed & 1)
            await mistakes.run()
            reached.update(mistakes.reached)

    with (
        tempfile.TemporaryDirectory() as folder,
        hidden_identity(is_hidden=bool(seed & 1)),
        without_takeover() if seed & 4 else nullcontext(),
        pytest.MonkeyPatch.context() as patch,
    ):
        simulate(run, Path(folder), patch, seed=seed)
    return reached
