"""Two backups on one bucket lose nothing, whatever the server does with `If-None-Match`."""

import errno
from functools import partial
from random import Random

import pytest
import trio
from obstore.exceptions import GenericError, PermissionDeniedError

from tests.tools.backup.backups import Backups
from tests.tools.backup.overlap import CONDITIONS, STEPS, Process, Server, run_overlap
from trioetcd.tools.backup.archive import Manifest
from trioetcd.tools.backup.archive_writer import GenerationWriter
from trioetcd.tools.backup.claim import claim
from trioetcd.tools.backup.generation import Archive
from trioetcd.tools.backup.recording import retry
from trioetcd.tools.backup.stores.bucket import Bucket
from trioetcd.tools.standby.snapshots import Position


@pytest.fixture
def serve(monkeypatch):
    def serve(condition):
        server = Server(condition)
        monkeypatch.setattr("trioetcd.tools.backup.stores.bucket.S3Store", lambda *_, **__: server)
        return server, Bucket("s3://bucket")

    return serve


def writer_of(store, source_id):
    manifest = Manifest(2, source_id, history=1, created_ms=1, position=Position(1, 0, (0, False)))
    return GenerationWriter(store, 1, manifest, encrypt=None, segment_bytes=1)


@pytest.mark.parametrize("step", range(STEPS))
@pytest.mark.parametrize("kind", ["plain", "encrypted"])
@pytest.mark.parametrize("condition", CONDITIONS)
def test_every_revision_that_either_backup_reported_is_restorable(condition, kind, step):
    assert run_overlap(condition, step, is_encrypted=kind == "encrypted", seed=step)["restored revision"]


async def test_at_most_one_of_three_rivals_owns_a_generation_and_its_manifest_stays(autojump_clock, serve):
    async def compete(store, random, rival, owners):
        await trio.sleep(random.uniform(0, 0.3))
        work = partial(claim, store, writer_of(store, rival), str(rival))
        if await retry(partial(Process(random).run_blocking, work), lambda _: None):
            owners.append(rival)

    counts = set()
    for seed in range(100):
        (_, store), owners = serve("ignores"), []
        async with trio.open_nursery() as nursery:
            for rival in range(3):
                nursery.start_soon(compete, store, Random(3 * seed + rival), rival, owners)
        assert owners in ([], [Archive(store).open(1).manifest.source_id]), seed
        counts.add(len(owners))
    assert counts == {0, 1}


def test_a_claim_yields_to_the_manifest_of_an_earlier_release(serve):
    _, store = serve("ignores")
    writer_of(store, 1).write_manifest()
    assert not claim(store, writer_of(store, 2), "token")
    assert Archive(store).open(1).manifest.source_id == 1


def test_a_claim_waits_for_a_listing_that_lags(serve):
    _, store = serve("ignores")
    store.list = lambda _: []
    with pytest.raises(OSError, match="not listed yet"):
        claim(store, writer_of(store, 1), "token")
    del store.list
    assert claim(store, writer_of(store, 1), "token")


@pytest.mark.parametrize("condition", CONDITIONS)
def test_the_first_start_and_later_ones_detect_the_kind_of_server(serve, condition):
    for store in (serve(condition)[1], Bucket("s3://bucket")):
        assert store.probe_exclusion() == (condition == "obeys")
        store.create("object", b"data")


def test_only_a_refusal_to_replace_the_probe_counts_as_a_result(serve):
    def refuse(error, *_, **__):
        raise error

    def create_only(name, data, **options):
        if name in store.list():
            raise PermissionDeniedError("objects cannot be replaced")
        Server.put(server, name, data, **options)

    server, store = serve("ignores")
    server.put = partial(refuse, PermissionDeniedError("read-only"))
    with pytest.raises(PermissionError):
        store.probe_exclusion()
    del server.put
    store.probe_exclusion()
    for status in (501, 503):
        server.put = partial(refuse, GenericError(f"status code: {status}"))
        with pytest.raises(OSError, match=str(status)):
            store.probe_exclusion()
    server.put = create_only
    for _ in range(3):
        assert not store.probe_exclusion()


@pytest.mark.parametrize("refusals", [1, 2, 3])
@pytest.mark.parametrize("condition", CONDITIONS)
async def test_a_temporary_refusal_of_all_writes_does_not_change_the_result(autojump_clock, serve, condition, refusals):
    def put(*arguments, **options):
        if errors:
            raise errors.pop()
        Server.put(server, *arguments, **options)

    async def probe():
        return store.probe_exclusion()

    server, store = serve(condition)
    store.probe_exclusion()
    server.put, errors = put, [PermissionDeniedError("QuotaExceeded")] * refusals
    assert await retry(probe, lambda _: None) == (condition == "obeys")
    errors.clear()
    store.create("object", b"data")


async def test_a_backup_that_starts_on_a_full_bucket_makes_room_and_resumes(autojump_clock, pair, monkeypatch):
    def probe():
        if 1 in archive.numbers():
            raise OSError(errno.EIO, "QuotaExceeded")
        return True

    archive = Backups(pair)
    store = archive.use_objects(monkeypatch)
    async with archive.recording(snapshot_seconds=3):
        await trio.sleep(5)
    store.probe_exclusion = probe
    async with archive.recording(retention_seconds=0.1):
        assert "QuotaExceeded" in archive.status().problem
        await archive.write(20)
        assert not archive.status().problem
    assert archive.numbers() == [2]
