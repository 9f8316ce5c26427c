"""Builds the encrypted backups that `bench/restore.py` reads. The real writer stores synthetic changes."""

import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from random import Random
from threading import Thread
from urllib.parse import parse_qsl, unquote, urlsplit

from tests.harness.memory_bucket import MemoryBucket
from trioetcd.cli.files.etcd_files import write_snapshot
from trioetcd.storage.changes import Changes, Put, Revision, apply_changes
from trioetcd.storage.engine.leveldb import LevelEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.tools.backup.archive import Manifest, Summary, encode_record
from trioetcd.tools.backup.archive_writer import SEGMENT_BYTES, GenerationWriter
from trioetcd.tools.backup.stores import Cipher
from trioetcd.tools.standby.snapshots import path_of, read_position

VALUE_BYTES = 4608  # the mean size in the `update` workload
SEGMENT_MS = 10_000
HEARTBEATS = 40  # per segment
START_MS = 1_800_000_000_000
_PAGE_NAMES = 1000
_MODIFIED = "Fri, 15 Jan 2027 08:00:00 GMT"


def _creation(revision: int, value: bytes) -> Revision:
    return Revision(revision, [Put(b"/registry/objects/%030d" % revision, value, 0, revision, 1)])


def start_generation(store: MemoryBucket, encrypt: Cipher, *, keys: int) -> GenerationWriter:
    """Store the first generation's manifest, and a snapshot with this many keys."""
    random = Random(0)
    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryFile() as plaintext, store.staging() as staged:
        with closing(LevelEngine.open(Path(folder, "db"), create=True)) as engine:
            machine = StateMachine.open(engine=engine)
            for start in range(2, keys + 2, 500):
                numbers = range(start, min(start + 500, keys + 2))
                apply_changes(
                    machine, Changes(revisions=[_creation(one, random.randbytes(VALUE_BYTES)) for one in numbers])
                )
                machine.apply([])
            machine.durable_barrier()
            write_snapshot(engine.range(b"", None), plaintext)
        position = read_position(path_of(plaintext))._replace(checksum=0)
        manifest = Manifest(2, 1, 1, START_MS, position, is_encrypted=True, has_summaries=True)
        writer = GenerationWriter(store, 1, manifest, encrypt=encrypt, segment_bytes=SEGMENT_BYTES)
        writer.write_manifest()
        plaintext.seek(0)
        encrypt(plaintext, staged)
        writer.write_snapshot(staged)
    return writer


def write_segments(writer: GenerationWriter, *, count: int, puts: int, value_bytes: int) -> int:
    """Write segments at the default upload interval, each with `puts` new keys. Return the last revision."""
    random, revision = Random(1), writer.manifest.position.revision
    for segment in range(count):
        start_ms = writer.manifest.created_ms + segment * SEGMENT_MS
        times = range(start_ms + SEGMENT_MS // HEARTBEATS, start_ms + SEGMENT_MS + 1, SEGMENT_MS // HEARTBEATS)
        records = [Changes(source_id=1, observed_ms=one, synced_ms=one) for one in times]
        for record in records[:puts]:
            record.revisions = [_creation(revision := revision + 1, random.randbytes(value_bytes))]
        writer.write_records(b"".join(map(encode_record, records)), Summary(revision, times[-1], times[0], times[-1]))
    writer.finish_segment()
    return revision


@contextmanager
def read_only_s3(objects: dict[str, bytes]) -> Iterator[int]:
    """Serve ranges and paged listings of one bucket on loopback. Filling a real server with a week takes too long."""
    folders: dict[str, list[str]] = {"": sorted({name.partition("/")[0] for name in objects})}
    for name in sorted(objects):
        folders.setdefault(f"{name.partition('/')[0]}/", []).append(name)

    def listing(prefix: str, start: int) -> str:
        names = folders[prefix][start : start + _PAGE_NAMES]
        if prefix:
            modified = "<LastModified>2027-01-15T08:00:00Z</LastModified>"
            rows = [f"<Contents><Key>{one}</Key><Size>{len(objects[one])}</Size>{modified}</Contents>" for one in names]
        else:
            rows = [f"<CommonPrefixes><Prefix>{one}/</Prefix></CommonPrefixes>" for one in names]
        if start + _PAGE_NAMES < len(folders[prefix]):
            rows.append(f"<NextContinuationToken>{start + _PAGE_NAMES}</NextContinuationToken>")
        return f"<ListBucketResult>{''.join(rows)}</ListBucketResult>"

    class Handler(BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def do_GET(self) -> None:
            url = urlsplit(self.path)
            if query := dict(parse_qsl(url.query)):
                body = listing(query.get("prefix", ""), int(query.get("continuation-token", 0))).encode()
                self.send_response(200)
            else:
                data = objects[unquote(url.path).split("/", 2)[2]]
                start, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
                body = data[start : last + 1]
                self.send_response(206)
                self.send_header("Content-Range", f"bytes {start}-{start + len(body) - 1}/{len(data)}")
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Last-Modified", _MODIFIED)
            self.send_header("ETag", '"constant"')
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    class Server(ThreadingHTTPServer):
        request_queue_size = 128

    with Server(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
