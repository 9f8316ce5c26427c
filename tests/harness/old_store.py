"""A store that looks as if it had been in use for years, with large and scattered revisions.

The small, adjacent revisions of a new store are cheaper to encode. Making twenty million writes would take hours, so
the store is written as a snapshot, which each server restores with its own tool.
"""

import re
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random

from tests.harness.calls import call, wait_leader
from tests.harness.programs import program
from tests.harness.servers import REPOSITORY, Server, ServerError, running
from trioetcd.api.messages import KeyValue
from trioetcd.cli.files.etcd_files import write_snapshot
from trioetcd.storage.mvcc.records import encode_record
from trioetcd.storage.mvcc.revision import first_record_of

REVISION = 20_000_000
VERSION = 3
_SUPERSEDED_ONE_IN = 50


def revisions(count: int) -> list[int]:
    """Return ascending mod revisions that end at `REVISION`. They are even, to leave room for earlier versions."""
    return [*sorted(Random(1).sample(range(4, REVISION, 2), count - 1)), REVISION]


def scatter(pairs: Iterable[tuple[bytes, bytes]], count: int) -> Iterator[KeyValue]:
    """Assign `revisions(count)` to keys and values. Some keys get an earlier version, for a compaction to remove."""
    random = Random(2)
    for number, ((key, value), mod) in enumerate(zip(pairs, revisions(count), strict=True)):
        create = random.randrange(2, mod - 1)
        if not number % _SUPERSEDED_ONE_IN:
            yield KeyValue(key, create, mod - 1, VERSION - 1, value)
        yield KeyValue(key, create, mod, VERSION, value)


def write(path: Path, versions: Iterable[KeyValue]) -> None:
    """Write a snapshot of versions whose mod revisions ascend."""
    pairs = (
        (
            first_record_of(kv.mod_revision),
            encode_record(kv.create_revision, kv.mod_revision, kv.version, 0, kv.key, kv.value),
        )
        for kv in versions
    )
    with path.open("w+b") as file:
        write_snapshot(pairs, file)


def restore_command(path: Path, server: Server) -> list[str]:
    command = [*server.command]
    tool = [*command[: command.index("serve")], "utl"] if "serve" in command else [str(program("etcdutl"))]
    own = re.compile("--(name|data-dir|initial-cluster|initial-cluster-token|initial-advertise-peer-urls)=")
    return [*tool, "snapshot", "restore", str(path), *filter(own.match, command)]


def restore(path: Path, server: Server) -> None:
    """Create the data directory of a member that has never started."""
    done = subprocess.run(restore_command(path, server), cwd=REPOSITORY, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ServerError(f"{server.name} could not be restored:\n{done.stderr[-2000:]}")


@contextmanager
def serving(servers: Sequence[Server], pairs: Iterable[tuple[bytes, bytes]], count: int) -> Iterator[None]:
    """Run a new cluster on an old store of `count` keys and values, compacted at its last revision."""
    with tempfile.TemporaryDirectory(prefix="old-store-") as folder:
        write(snapshot := Path(folder, "old.db"), scatter(pairs, count))
        for server in servers:
            restore(snapshot, server)
    with running(*servers):
        call(wait_leader(servers), "/v3/kv/compaction", {"revision": REVISION, "physical": True}, seconds_max=600)
        yield
