"""Backups in a real S3 server, through a relay that injects faults."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from random import Random

import pytest
import trio

from tests.backup.backups import Backups, new_key
from tests.harness.installs import conda_program
from tests.harness.object_storage import BUCKET, Relay, client_environment, s3_server
from tests.harness.servers import cluster_of, running
from tests.standby.rig import Pair, machine_of
from trioetcd.backup.archive import BackupError
from trioetcd.backup.stores import bucket
from trioetcd.backup.stores.bucket import Bucket
from trioetcd.client.blocks import background
from trioetcd.standby.snapshots import read_position

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with s3_server(tmp_path_factory.mktemp("s3")) as port:
        yield port


@pytest.fixture
def relay(server: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[Relay]:
    with Relay(server).running() as relay:
        environment = client_environment(relay.endpoint)
        for name in os.environ.keys() - environment.keys():
            monkeypatch.delenv(name)
        for name, value in environment.items():
            monkeypatch.setenv(name, value)
        yield relay


@pytest.fixture
def url(relay: Relay, tmp_path: Path) -> str:
    return f"s3://{BUCKET}/{tmp_path.name}/a folder"


@pytest.fixture
async def archive(pair: Pair, url: str) -> Backups:
    archive = Backups(pair._replace(runtime=pair.runtime._replace(run_blocking=trio.to_thread.run_sync)))
    archive.path, archive.store = url, Bucket(url)
    return archive


async def until(condition: Callable[[], object]) -> None:
    with trio.fail_after(90):
        while not condition():  # noqa: ASYNC110 # polls a status
            await trio.sleep(0.05)


async def wait_stored(archive: Backups) -> None:
    revision = machine_of(archive.pair.source).store.revision
    await until(lambda: (status := archive.status()).revision >= revision and not status.problem)


def test_listing_a_bucket_follows_s3_continuation_tokens(url: str, relay: Relay) -> None:
    store, names = Bucket(url), [f"{number:06}" for number in range(1010)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda name: store.create(f"many/{name}", b""), names))
    store.create("many-more/other", b"")
    assert sorted(store.list("many")) == names
    assert any(b"continuation-token" in request for request in relay.requests)
    assert sorted(store.list()) == ["many", "many-more"]
    store.delete_folder("many")
    assert (store.list("many"), store.list("many-more")) == ([], ["other"])


def test_create_never_overwrites_an_existing_object(url: str) -> None:
    store = Bucket(url)
    store.create("object", b"first")
    store.create("object", b"first")
    with pytest.raises(FileExistsError):
        store.create("object", b"second")
    with store.open("object") as file:
        assert file.read() == b"first"
    with pytest.raises(FileNotFoundError):
        store.open("missing")


def test_a_slow_but_progressing_upload_does_not_hit_the_stall_timeout(
    url: str, relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bucket, "_STALL", timedelta(seconds=1))
    relay.upload_bytes_per_second = 500_000
    Bucket(url).create("object", bytes(1_000_000))
    assert len(relay.requests) == 1


def test_s3_errors_include_the_bucket_url_and_the_cause(
    url: str, relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(OSError, match="SignatureDoesNotMatch") as caught:
        Bucket(url).list()
    assert (caught.value.filename, "\n" in str(caught.value)) == (url, False)
    relay.shutdown()
    relay.server_close()
    with pytest.raises(OSError, match="Connection refused"):
        Bucket(url).list()


@pytest.mark.parametrize("fault", ["is_down", "loses_responses"])
async def test_no_revision_is_lost_or_duplicated_during_an_s3_outage(
    archive: Backups, pair: Pair, relay: Relay, fault: str
) -> None:
    archive.use_encryption()
    async with archive.recording(upload_seconds=0.2):
        await archive.write(2)
        await wait_stored(archive)
        setattr(relay, fault, True)
        await until(lambda: archive.status().write_failures)
        await archive.write(5)
        assert archive.status().revision == 4
        assert archive.status().lag_seconds > 0.5
        setattr(relay, fault, False)
        await wait_stored(archive)
    assert " to 9, " in archive.verify(0, "--restore")
    assert archive.restored_hash() == machine_of(pair.source).store.hash_kv().hash


async def test_compacting_the_source_during_a_slow_snapshot_upload_leaves_no_gap_in_the_backup(
    archive: Backups, pair: Pair, relay: Relay
) -> None:
    for number in range(7):  # more than one part of a multipart upload
        await pair.source_client.put(f"large/{number}", Random(number).randbytes(1 << 20))
    async with archive.recording(upload_seconds=0.2):
        await wait_stored(archive)
    relay.large_uploads.clear()
    async with archive.recording(upload_seconds=0.2, snapshot_seconds=0.1):
        await until(lambda: len(archive.store.list("generation-000002")) > 1)
        await archive.write(3)
        await wait_stored(archive)
        await pair.source_client.compact(archive.status().revision)
        assert "generation-000002: not restorable" in archive.verify()
        assert "revision 12 from generation-000001" in archive.restore()
        relay.large_uploads.set()
        await until(lambda: archive.generation(2).is_complete)
    assert "generation-000002: revisions 9 to 12" in (output := archive.verify())
    assert "gap" not in output


async def test_retention_deletes_old_objects_and_a_local_copy_of_the_bucket_is_restorable(
    archive: Backups, pair: Pair, tmp_path: Path
) -> None:
    async with archive.recording(upload_seconds=0.2, snapshot_seconds=1, retention_seconds=0.1):
        await archive.write(3)
        await until(lambda: archive.numbers() and not archive.store.list("generation-000001"))
        await wait_stored(archive)
    archive.path = tmp_path / "download"
    for folder in (name for name in archive.store.list() if name.startswith("generation")):
        for name in archive.store.list(folder):
            (archive.path / folder).mkdir(parents=True, exist_ok=True)
            with archive.store.open(f"{folder}/{name}") as source, (archive.path / folder / name).open("wb") as target:
                shutil.copyfileobj(source, target)
    assert archive.restored_hash() == machine_of(pair.source).store.hash_kv().hash


async def test_one_backup_job_fails_if_two_jobs_write_to_the_same_destination(archive: Backups, pair: Pair) -> None:
    async def run_both() -> None:
        async with archive.recording(upload_seconds=0.2), background() as nursery:
            await wait_stored(archive)
            nursery.start_soon(archive.job(upload_seconds=0.2).run)
            await archive.write(900)

    with pytest.raises(BackupError, match="run only one backup per destination"):
        await run_both()
    async with archive.recording(upload_seconds=0.2):
        await wait_stored(archive)
    archive.verify()
    assert archive.restored_hash() == machine_of(pair.source).store.hash_kv().hash


def test_periodic_snapshots_are_uploaded_encrypted_and_pruned(url: str, relay: Relay, tmp_path: Path) -> None:
    (member,) = cluster_of("etcd", tmp_path / "source", count=1)
    store, key = Bucket(url), tmp_path / "key"
    store.create("a-note.snap", b"")
    command = [sys.executable, "-m", "trioetcd", "snapshot", "save", f"{url}/a.snap", "--every=1s", "--keep=1"]
    command += [f"--endpoints={member.client_url}", f"--recipient={new_key(key)}"]
    with running(member), subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as job:
        try:
            first = job.stdout.readline().strip()
            assert first.startswith(f"Snapshot saved at {url}/a-2")
            relay.is_down = True
            assert any(line.startswith(f"Error: {url}/a") for line in job.stdout)
            relay.is_down = False
            saved = (line for line in job.stdout if line.startswith("Snapshot saved"))
            next(saved), next(saved)
        finally:
            job.kill()
    names = sorted(store.list())
    assert (first.rpartition("/")[2] in names, names[-1]) == (False, "a-note.snap")
    with store.open(names[-2]) as file:
        decrypt = [conda_program("age"), "--decrypt", "--identity", key, "--output", tmp_path / "a.snap"]
        subprocess.run(decrypt, input=file.read(), check=True)
    assert read_position(tmp_path / "a.snap").revision == 1
