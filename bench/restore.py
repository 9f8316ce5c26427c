"""Measures the commands that read an encrypted continuous backup, with 30 ms added to each request.

`restore` compares a local directory with SeaweedFS, and repeats the S3 restore with an outage after half of its
requests. All three results must be identical. `browse` runs `backup list` and `backup log` on a week of generations.
The server and the relay that adds the latency share this machine's cores with the command.
"""

import hashlib
import os
import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec

from bench.backups import SEGMENT_MS, START_MS, VALUE_BYTES, read_only_s3, start_generation, write_segments
from bench.measure import BenchError
from bench.options import Options
from bench.tables import table
from tests.harness.memory_bucket import MemoryBucket
from tests.harness.object_storage import (
    BUCKET,
    SLOW_DOWN,
    Relay,
    client_environment,
    explicit_client,
    new_key,
    s3_server,
)
from tests.harness.servers import REPOSITORY
from trioetcd.tools.backup.archive import format_time
from trioetcd.tools.backup.archive_writer import SEGMENT_BYTES, GenerationWriter
from trioetcd.tools.backup.stores.encryption import encrypt_to

DATA_BYTES = 1_000_000_000
SEGMENTS = 2160  # six hours
GENERATIONS = 28  # a week
PUTS_PER_SEGMENT = 10
DELAY_SECONDS = 0.03
OUTAGE_SECONDS = 60
URL = f"s3://{BUCKET}"


def measure(options: Options) -> dict[str, Any]:
    keys, segments = max(10, int(DATA_BYTES * options.scale / VALUE_BYTES)), max(10, int(SEGMENTS * options.scale))
    outage_seconds, figures, digests = OUTAGE_SECONDS * options.scale, {}, set()
    with tempfile.TemporaryDirectory(prefix="bench-restore-") as name, s3_server(Path(name, "s3")) as port:
        folder, store = Path(name), MemoryBucket()
        writer = start_generation(store, encrypt_to([new_key(folder / "key")]), keys=keys)
        revision = write_segments(writer, count=segments, puts=PUTS_PER_SEGMENT, value_bytes=VALUE_BYTES)
        size_bytes, client = sum(map(len, store.objects.values())), explicit_client(port, seconds_max=300, retries=5)
        (folder / "local" / writer.name).mkdir(parents=True)
        for path, data in store.objects.items():
            (folder / "local" / path).write_bytes(data)
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda pair: client.put(*pair), store.objects.items()))
        store.objects.clear()
        os.sync()

        def restore(label: str, location: str, relay: Relay) -> None:
            output = folder / "restored.snap"
            figures[label], text = run(relay, "restore", location, str(output), f"--identity={folder / 'key'}")
            if f"Restored revision {revision} " not in text:
                raise BenchError(f"expected revision {revision}: {text}")
            with output.open("rb") as file:
                digests.add(hashlib.file_digest(file, "sha256").digest())
            output.unlink()

        with Relay(port).running() as relay:
            relay.delay_seconds = DELAY_SECONDS
            restore("local directory", str(folder / "local"), relay)
            restore("S3", URL, relay)
            half, ends = figures["S3"]["requests"] // 2, []

            def refuse_halfway(_: bytes) -> bytes | None:
                if not ends and len(relay.requests) >= half:
                    ends.append(time.monotonic() + outage_seconds)
                return SLOW_DOWN if ends and time.monotonic() < ends[0] else None

            relay.intercept = refuse_halfway
            restore(f"S3 with {outage_seconds:g} s of 503 responses", URL, relay)
    if len(digests) != 1 or not ends:
        raise BenchError("the restored snapshots differ, or the outage never began")
    return {"settings": {"keys": keys, "segments": segments, "backup MB": size_bytes // 10**6}, "figures": figures}


def measure_browsing(options: Options) -> dict[str, Any]:
    segments, store = max(10, int(SEGMENTS * options.scale)), MemoryBucket()
    with tempfile.TemporaryDirectory(prefix="bench-browse-") as name:
        encrypt = encrypt_to([new_key(key := Path(name, "key"))])
        writer = start_generation(store, encrypt, keys=10)
        for number in range(2, GENERATIONS + 2):
            revision = write_segments(writer, count=segments, puts=1, value_bytes=100)
            if number <= GENERATIONS:  # neither command reads a snapshot, so the others are empty
                manifest = msgspec.structs.replace(
                    writer.manifest,
                    created_ms=writer.manifest.created_ms + segments * SEGMENT_MS,
                    position=writer.manifest.position._replace(revision=revision),
                )
                writer = GenerationWriter(store, number, manifest, encrypt=encrypt, segment_bytes=SEGMENT_BYTES)
                writer.write_manifest()
                store.create(f"{writer.name}/{manifest.snapshot_name}", b"")
        wanted = segments // 6  # an hour, across the start of a generation
        since_ms = START_MS + (GENERATIONS // 2 * segments - wanted // 2) * SEGMENT_MS
        times = [f"--since={format_time(since_ms + 1)}", f"--until={format_time(since_ms + wanted * SEGMENT_MS)}"]
        with read_only_s3(store.objects) as port, Relay(port).running() as relay:
            relay.delay_seconds = DELAY_SECONDS
            listed, rows = run(relay, "list", URL)
            logged, lines = run(relay, "log", URL, f"--identity={key}", "--write-out=json", *times)
    if (rows.count(": revisions "), len(lines.splitlines())) != (GENERATIONS, wanted):
        raise BenchError(f"expected {GENERATIONS} generations and {wanted} changes:\n{rows}{lines}")
    settings = {"generations": GENERATIONS, "objects": len(store.objects), "segments in the range of `log`": wanted}
    return {"settings": settings, "figures": {"`backup list`": listed, "`backup log`": logged}}


def run(relay: Relay, *arguments: str) -> tuple[dict[str, float], str]:
    """Run a backup command, and return its figures and its output."""
    relay.requests.clear()
    command = [sys.executable, "-m", "trioetcd", "backup", *arguments]
    environment, began, peak_bytes = client_environment(relay.endpoint), time.monotonic(), 0
    with tempfile.TemporaryFile("w+") as output:
        with subprocess.Popen(command, cwd=REPOSITORY, env=environment, stdout=output) as process:
            try:
                while process.poll() is None:
                    status = Path(f"/proc/{process.pid}/status").read_text()
                    peak_bytes = max(
                        [peak_bytes, *(1024 * int(one) for one in re.findall(r"RssAnon:\s+(\d+)", status))]
                    )
                    time.sleep(0.02)
            finally:
                process.kill()
        if process.returncode:
            raise BenchError(f"`backup {arguments[0]}` exited with status {process.returncode}")
        output.seek(0)
        figures = {
            "seconds": time.monotonic() - began,
            "peak anonymous memory, MB": peak_bytes / 1e6,
            "requests": len(relay.requests),
            "segments read": sum(b".changes" in request for request in relay.requests),
        }
        return figures, output.read()


def page(results: dict[str, Any]) -> str:
    settings = ", ".join(f"{name}: {value:,}" for name, value in results["settings"].items())
    columns = next(iter(results["figures"].values()))
    rows = [
        [label, *(f"{value:,.1f}" if name == "seconds" else f"{value:,.0f}" for name, value in figures.items())]
        for label, figures in results["figures"].items()
    ]
    return f"{settings}\n\n{table(['', *columns], rows)}"
