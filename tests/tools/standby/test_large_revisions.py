"""A source that lacks the memory for one revision's events cancels the watch, although it has compacted nothing."""

import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from tests.tools.backup.backups import Backups, hash_of
from tests.tools.standby.rig import Pair, machine_of, open_pair
from trioetcd.api import messages as m
from trioetcd.client.blocks import background
from trioetcd.scheduling.slicing import SliceSize


@pytest.fixture
async def pair(tmp_path: Path) -> AsyncIterator[Pair]:
    async with open_pair(tmp_path, slice_size=SliceSize(deletions=10)) as opened:
        yield opened


async def fill(pair: Pair) -> None:
    for number in range(50):
        await pair.source_client.put(f"k/{number:0100000}", "")


async def delete(pair: Pair, *, compacts: bool) -> int:
    machine_of(pair.source).limit_responses(lambda: 0)
    await pair.source_client.put("just before", "")
    revision = (await pair.source_client.delete("k/", prefix=True)).header.revision
    if compacts:
        await pair.source_client.compact(revision)
    return revision


@pytest.mark.parametrize("compacts", [False, True])
async def test_a_standby_resyncs_once_and_can_be_promoted(autojump_clock, pair: Pair, compacts: bool) -> None:
    async with pair.following():
        await fill(pair)
        await pair.wait_equal()
        revision = await delete(pair, compacts=compacts)
    async with pair.following():  # a new replicator starts at that revision
        await trio.sleep(15)
    assert (await pair.promote()).verified_revision == revision


@pytest.mark.parametrize("compacts", [False, True])
async def test_a_backup_continues_in_one_new_generation(
    autojump_clock, pair: Pair, monkeypatch, compacts: bool
) -> None:
    (backups := Backups(pair)).use_objects(monkeypatch)
    async with background() as nursery:
        nursery.start_soon(backups.job(upload_seconds=1).run)
        await trio.sleep(5)
        await fill(pair)
        await trio.sleep(5)
        revision = await delete(pair, compacts=compacts)
        await trio.sleep(150)
        generations = re.findall(r"revisions (\d+) to (\d+)", backups.list())
        assert generations == [("2", str(revision - 1)), (str(revision), str(revision))]
        await pair.source_client.put("later", "")
        await trio.sleep(5)
    assert f"Restored revision {revision + 1} " in backups.restore()
    assert hash_of(backups.output) == (await pair.source_client.call(m.HashKVRequest())).hash
