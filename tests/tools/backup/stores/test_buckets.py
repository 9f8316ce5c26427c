"""Backups in a real S3 server, through a relay that injects faults."""

import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from itertools import count
from pathlib import Path
from random import Random

import pytest
import trio

from tests.harness.calls import wait_for
from tests.harness.installs import conda_program
from tests.harness.object_storage import (
    BUCKET,
    NO_RESPONSE,
    SLOW_DOWN,
    Relay,
    client_environment,
    create_locked_bucket,
    error_response,
    new_key,
    s3_server,
)
from tests.harness.servers import cluster_of, running
from tests.tools.backup.backups import Backups, hash_of
from tests.tools.standby.rig import Pair, machine_of
from trioetcd.cli.stores import open_store
from trioetcd.client.blocks import background
from trioetcd.tools.backup.archive import BackupError
from trioetcd.tools.backup.reader import Reader
from trioetcd.tools.backup.stores import Outage, bucket
from trioetcd.tools.backup.stores.bucket import Bucket
from trioetcd.tools.standby.snapshots import read_position

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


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
    assert store.probe_exclusion()
    store.create("object", b"first")
    store.create("object", b"first")
    with pytest.raises(FileExistsError):
        store.create("object", b"second")
    store.create("empty", b"")
    store.create("folder/object", b"four")
    assert (store.sizes("folder"), store.sizes("missing")) == ({"object": 4}, {})
    assert (store.read("object", 1, 100), store.read("empty", 0, 100)) == ((b"irst", 5), (b"", 0))
    with pytest.raises(FileNotFoundError):
        store.read("missing", 0, 1)


@pytest.mark.parametrize("status", ["501 Not Implemented", "400 Bad Request"])
def test_a_server_that_rejects_conditional_writes_gets_plain_ones(url: str, relay: Relay, status: str) -> None:
    relay.intercept = lambda head: error_response(status, "NotImplemented") if b"if-none-match:" in head else None
    store = Bucket(url)
    assert not store.probe_exclusion()
    store.create("object", b"data")
    assert store.read("object", 0, 4).data == b"data"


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
    assert not isinstance(caught.value, Outage)
    relay.shutdown()
    relay.server_close()
    with pytest.raises(Outage, match="Connection refused"):
        Bucket(url).list()


def test_an_unanswered_upload_times_out_according_to_its_size_and_the_next_attempt_gets_longer(
    url: str, relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bucket, "_STALL", timedelta(seconds=1))
    store, data = Bucket(url), bytes(400_000)
    relay.intercept = lambda _: NO_RESPONSE
    with pytest.raises(Outage, match="TimedOut"):
        store.create("object", data)
    relay.intercept, relay.upload_bytes_per_second = lambda _: None, 130_000  # too slow for the first timeout
    while not store.list():
        with suppress(Outage):
            store.create("object", data)


@pytest.mark.parametrize("fault", ["slow down", "stall", "cut"])
async def test_a_restore_outlasts_faults_of_the_store(
    archive: Backups, pair: Pair, relay: Relay, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    archive.use_encryption()
    await pair.source_client.put("large", Random(0).randbytes(1 << 20))
    async with archive.recording(upload_seconds=0.2):
        await archive.write(3)
        await wait_stored(archive)
    monkeypatch.setattr(bucket, "_STALL", timedelta(seconds=1))
    attempts = count()
    if fault == "cut":
        relay.response_bytes_max = 50_000
    else:
        response, failures = (SLOW_DOWN, 9) if fault == "slow down" else (NO_RESPONSE, 2)
        relay.intercept = lambda head: response if b"snapshot.db" in head and next(attempts) < failures else None
    output = archive.restore()
    assert hash_of(archive.output) == machine_of(pair.source).store.hash_kv().hash
    assert fault == "cut" or "; retrying for up to " in output


async def test_a_restore_gives_up_after_the_retry_timeout_and_a_longer_one_helps(
    archive: Backups, relay: Relay
) -> None:
    async with archive.recording(upload_seconds=0.2):
        await wait_stored(archive)
    attempts = count()
    relay.intercept = lambda _: SLOW_DOWN if next(attempts) < 13 else None
    assert "SlowDown" in (output := archive.restore("--retry-timeout=1ms", code=1))
    assert "--retry-timeout allows more time" in output
    archive.restore("--retry-timeout=5m")
    relay.intercept = lambda _: error_response("403 Forbidden", "InvalidAccessKeyId")
    assert "retrying" not in archive.restore(code=1)


@pytest.mark.parametrize(
    ("status", "code"), [("403 Forbidden", "InvalidObjectState"), ("400 Bad Request", "KMS.DisabledException")]
)
async def test_a_generation_that_s3_refuses_to_serve_stops_neither_the_backup_nor_a_later_restore(
    archive: Backups, pair: Pair, relay: Relay, status: str, code: str
) -> None:
    async with archive.recording(upload_seconds=0.2):
        await wait_stored(archive)
    relay.intercept = lambda head: (
        error_response(status, code) if re.match(rb"GET \S+/generation-000001/(manifest|snapshot)", head) else None
    )
    assert code in archive.restore(code=1)
    async with archive.recording(upload_seconds=0.2):
        await archive.write(1)
        await wait_stored(archive)
    assert archive.restored_hash() == machine_of(pair.source).store.hash_kv().hash


@pytest.mark.parametrize("command", ["run", "verify"])
def test_sigterm_stops_a_command_whose_request_is_unanswered(
    url: str, relay: Relay, tmp_path: Path, command: str
) -> None:
    """The timeout of a request is raised to a day, so the process exits only if it abandons the request."""
    (member,) = cluster_of("etcd", tmp_path / "source", count=1)
    program = (
        "import datetime, trioetcd.tools.backup.stores.bucket as bucket, trioetcd.cli.main as cli;"
        "bucket._STALL = datetime.timedelta(days=1); cli.main()"
    )
    words = [sys.executable, "-c", program, "backup", command, url]
    stalled = b".changes " if command == "run" else b"GET /"
    relay.intercept = lambda head: NO_RESPONSE if stalled in head else None
    environment = os.environ | {"ETCDCTL_ENDPOINTS": member.client_url}
    with running(member), subprocess.Popen(words, env=environment, stderr=subprocess.PIPE, text=True) as job:
        try:
            wait_for(lambda: any(stalled in one for one in relay.requests) or None, "the request", seconds_max=90)
            job.terminate()
            errors = job.communicate(timeout=60)[1]
        finally:
            job.kill()
    assert (job.returncode, "were not saved" in errors) == ((0, True) if command == "run" else (143, False)), errors
    assert "Traceback" not in errors


async def test_a_bucket_with_object_lock_accepts_the_backup(
    archive: Backups, pair: Pair, relay: Relay, server: int
) -> None:
    """SeaweedFS does not insist on a checksum as AWS does, so the relay looks for it."""
    create_locked_bucket(server, "locked")
    archive.path, archive.store = "s3://locked", open_store("s3://locked")
    unchecked = []
    relay.intercept = lambda head: (
        unchecked.append(head[:100]) if head.startswith(b"PUT") and b"x-amz-checksum-sha256:" not in head else None
    )
    for number in range(6):  # more than one part of a multipart upload
        await pair.source_client.put(f"large/{number}", Random(number).randbytes(1 << 20))
    async with archive.recording(upload_seconds=0.2, snapshot_seconds=2, retention_seconds=0.1):
        await until(lambda: archive.status().revision or unchecked)
        assert unchecked == []
        await until(lambda: not archive.store.list("generation-000001"))
        await wait_stored(archive)
    assert (unchecked, any(b"partNumber" in request for request in relay.requests)) == ([], True)
    archive.verify()
    assert archive.restored_hash() == machine_of(pair.source).store.hash_kv().hash


def test_checksum_headers_can_be_turned_off(url: str, relay: Relay, monkeypatch: pytest.MonkeyPatch) -> None:
    relay.intercept = lambda head: error_response("400 Bad Request", "Nope") if b"x-amz-checksum" in head else None
    with pytest.raises(OSError, match="Nope"):
        open_store(url).create("object", b"data")
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required")
    open_store(url).create("object", b"data")


@pytest.mark.parametrize("status", ["403 Forbidden", "200 OK"])
def test_a_refused_deletion_is_a_permission_error(url: str, relay: Relay, status: str) -> None:
    """A bulk deletion reports protected objects in a successful response."""
    store = Bucket(url)
    store.create("folder/object", b"data")
    key = f"{url.removeprefix(f's3://{BUCKET}/')}/folder/object"
    body = f"<DeleteResult><Error><Key>{key}</Key><Code>AccessDenied</Code><Message>no</Message></Error></DeleteResult>"
    response = f"HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
    relay.intercept = lambda head: response if head.startswith((b"POST", b"DELETE")) else None
    with pytest.raises(PermissionError):
        store.delete_folder("folder")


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
            with Reader(archive.store).open(f"{folder}/{name}") as source:
                (archive.path / folder / name).write_bytes(source.read())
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


def test_a_snapshot_is_saved_once_its_url_names_an_object(url: str, tmp_path: Path) -> None:
    def save(target: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "trioetcd", "snapshot", "save", target, f"--endpoints={member.client_url}"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    (member,) = cluster_of("etcd", tmp_path / "source", count=1)
    with running(member):
        assert "must name an object, as in s3://BUCKET/backup.snap" in save(f"{url}/").stderr
        assert save(f"{url}/backup.snap").returncode == 0
    assert list(Bucket(url).list()) == ["backup.snap"]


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
    with Reader(store).open(names[-2]) as file:
        decrypt = [conda_program("age"), "--decrypt", "--identity", key, "--output", tmp_path / "a.snap"]
        subprocess.run(decrypt, input=file.read(), check=True)
    assert read_position(tmp_path / "a.snap").revision == 1


def test_a_server_error_is_an_outage_whatever_its_body_says(url: str, relay: Relay) -> None:
    """The body of an error names the bucket and the key, or is the page of a load balancer."""
    relay.intercept = lambda _: error_response("503 Service Unavailable", "certificates/redirector")
    with pytest.raises(Outage, match="503"):
        Bucket(url).read("object", 0, 1)
