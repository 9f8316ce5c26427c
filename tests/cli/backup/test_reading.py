"""`backup list` and `backup log`, and the requests with which the commands read a bucket."""

import json
import threading
from collections import Counter
from itertools import count
from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.harness.memory_bucket import MemoryBucket
from tests.tools.backup.backups import Backups
from tests.tools.standby.rig import Pair
from trioetcd.client import delete_op, put_op
from trioetcd.tools.backup import reader
from trioetcd.tools.backup.reader import Patience, Reader
from trioetcd.tools.backup.stores import Outage


@pytest.fixture
async def archive(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> Backups:
    archive = Backups(pair)
    archive.use_encryption()
    archive.use_objects(monkeypatch)
    return archive


def take_reads(archive: Backups) -> list[str]:
    reads, archive.store.reads = archive.store.reads, []
    return [name for name in reads if "manifest" not in name]


def drop_summaries(archive: Backups) -> None:
    objects = archive.store.objects
    for name in [name for name in objects if ".has-" in name]:
        del objects[name]


@pytest.mark.parametrize("has_summaries", [True, False])
async def test_restore_and_verify_download_each_file_at_most_once(
    autojump_clock: MockClock, archive: Backups, has_summaries: bool
) -> None:
    async with archive.recording(snapshot_seconds=6, upload_seconds=0.3):
        await archive.write(80)
        moment = archive.now()
        await archive.write(25)
    if not has_summaries:
        drop_summaries(archive)
    for flags in ([], ["--revision=80"], [f"--time={moment}"]):
        take_reads(archive)
        assert "generation-000002" in archive.restore(*flags)
        reads = take_reads(archive)
        assert max(Counter(reads).values()) == 1
        assert sum("generation-000001" in name for name in reads) <= (0 if has_summaries else 3)
    archive.verify(0, "--restore")
    reads = take_reads(archive)
    assert len(reads) - len(set(reads)) <= (0 if has_summaries else 3)


def test_files_and_ranges_are_read_concurrently_but_only_a_bounded_number_ahead(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(reader, "RANGE_BYTES", 10)
    store, together = MemoryBucket(), threading.Barrier(16, timeout=60)
    store.objects = {str(number): b"small" for number in range(200)} | {"large": Random(0).randbytes(2000)}
    read_range = store.read

    def read_together(name: str, start: int, end: int):
        """Sixteen consecutive files or ranges wait for each other, in whatever order their threads start."""
        if 100 <= (start // 10 if name == "large" else int(name)) < 116:
            together.wait()
        return read_range(name, start, end)

    store.read = read_together
    for number, read in enumerate(Reader(store).read_each([*map(str, range(200))])):
        assert read() == b"small"
        assert len(store.reads) <= number + reader.REQUESTS_MAX
    with Reader(store).open("large") as file:
        assert file.read() == store.objects["large"]


@pytest.mark.parametrize("outage_seconds", [59, 61])
def test_each_request_is_retried_with_backoff_for_the_stated_time(
    monkeypatch: pytest.MonkeyPatch, outage_seconds: int
) -> None:
    monkeypatch.setattr(reader, "RANGE_BYTES", 10)
    store, sleeps, requests = MemoryBucket(), [], count()
    store.objects["file"] = data = Random(0).randbytes(1000)

    def fail(*_: str) -> None:
        if next(requests) > 50 and sum(sleeps) < outage_seconds:
            raise Outage

    store.before = fail
    (read,) = Reader(store, Patience(60, lambda: sum(sleeps), sleeps.append, lambda *_: None)).read_each(["file"])
    if outage_seconds < 60:
        assert (read(), store.reads) == (data, ["file"])
    else:
        with pytest.raises(Outage):
            read()
    assert sleeps[:7] == [0.25, 0.5, 1, 2, 4, 5, 5]


async def test_list_shows_the_ranges_of_verify_without_the_key_or_any_segment(
    autojump_clock: MockClock, archive: Backups
) -> None:
    assert "contains no backup" in archive.list(code=1)
    for _ in range(2):
        async with archive.recording(snapshot_seconds=2, upload_seconds=1):
            await archive.write(25)
    verified, archive.read_flags = archive.verify(), []
    take_reads(archive)
    assert (archive.list(), take_reads(archive)) == (verified, [])
    del archive.store.objects["generation-000002/000001.changes.age"]
    rows = [json.loads(line) for line in archive.list("-w", "json").splitlines()]
    assert [(row["status"], row["gap"]) for row in rows] == [
        *(("restorable", None), ("damaged", None), ("restorable", "continues"), ("restorable", None))
    ]
    assert (rows[0]["first_revision"], rows[-1]["last_revision"]) == (2, 52)


@pytest.mark.parametrize("has_summaries", [True, False])
async def test_log_finds_a_deletion_and_reads_only_the_segments_in_its_time_range(
    autojump_clock: MockClock, archive: Backups, pair: Pair, has_summaries: bool
) -> None:
    client = pair.source_client
    async with archive.recording(snapshot_seconds=8, upload_seconds=1):
        await client.txn(success=[put_op(key, "v") for key in ("app/a", "app/b", "app/c", "apple")])
        await archive.write(120)
        since = archive.now()
        deleted = await client.txn(success=[delete_op("app", prefix=True), put_op("k", "v")])
        await archive.write(2)
        until = archive.now()
        await archive.write(80)
    revision = deleted.header.revision
    if not has_summaries:
        drop_summaries(archive)
    take_reads(archive)
    rows = [json.loads(line) for line in archive.log(f"--since={since}", f"--until={until}", "-w=json").splitlines()]
    assert not has_summaries or len(take_reads(archive)) <= 2
    assert [(row["revision"] - revision, row["operation"], row["keys"]) for row in rows] == [
        *((0, "delete", 4), (0, "put", 1), (1, "put", 1), (2, "put", 1))
    ]
    heading, line = archive.log("app/", "--prefix", "--deletions").splitlines()
    assert heading == "generation-000002:"
    assert line.split() == [str(revision), rows[0]["time"], "delete", "3", "keys", "app/a", "to", "app/c"]
    assert archive.log("apple").count("1 key") == 2
    assert "--prefix" in archive.log("app")
    assert archive.stdout == ""
    assert [json.loads(line)["revision"] for line in archive.log("k", "-w=json").splitlines()] == [*range(4, 207)]


async def test_log_skips_the_generations_of_a_plain_directory_outside_its_time_range(
    autojump_clock: MockClock, pair: Pair
) -> None:
    archive = Backups(pair)
    async with archive.recording(snapshot_seconds=2, segment_bytes=1 << 20, hash_seconds=0.3):
        await trio.sleep(5)
        since = archive.now()
        await archive.write(1)
    for segment in archive.first.glob("*.changes"):
        segment.write_bytes(b"reading this would fail")
    assert archive.log(f"--since={since}").count(" put ") == 1


async def test_log_prints_keys_as_text(autojump_clock: MockClock, archive: Backups, pair: Pair) -> None:
    async with archive.recording():
        for key in ("\x1b[2J\n\u009b\u202eé".encode(), b"\xff"):
            await pair.source_client.put(key, "v")
    assert [line.split()[-1] for line in archive.log().splitlines()[1:]] == [r"\x1b[2J\x0a\u009b\u202eé", r"\xff"]
    output = archive.log("--write-out=json")
    assert output.isascii()
    first, second = map(json.loads, output.splitlines())
    assert (first["first_key"], second["first_key_base64"]) == ("\x1b[2J\n\u009b\u202eé", "/w==")


async def test_log_reports_what_it_cannot_show(
    autojump_clock: MockClock, archive: Backups, pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("trioetcd.cli.backup.browsing.real_runtime", lambda: pair.runtime)
    async with archive.recording(upload_seconds=1):
        await archive.write(30)
    await archive.write(5)
    async with archive.recording(upload_seconds=1):
        await trio.sleep(2)
        archive.clock_error_seconds = 3600
        await archive.write(1)
        archive.clock_error_seconds = 0
    assert "at revision 37, " in (output := archive.log())
    assert "so changes just before that are not listed" in output
    assert archive.log("--since=1s").split() == ["generation-000002:", "38", "time", "unknown", "put", "1", "key", "k"]
    archive.store.objects["generation-000001/000002.changes.age"] += b"!"
    assert "000002.changes.age is damaged" in (output := archive.log(code=1))
    assert " 32 " in output
    assert "must not be later" in archive.log("--since=1s", "--until=1h", code=2)
    assert "or an age such as 90m" in archive.log("--since=yesterday", code=1)
