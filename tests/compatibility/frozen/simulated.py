"""Freezes and thaws the disks of a `MemoryCluster`: each member's files, and the pairs in its database."""

import json
from contextlib import asynccontextmanager, closing
from pathlib import Path

import msgspec
import trio

from tests.compatibility.frozen.archive import thaw
from tests.harness.mistakes import configure, listing
from trioetcd.testing.cluster import MemoryCluster

WRITING_SEED = 1000
"""A member that is wiped after the thaw must not draw the directory ID that it had before."""

MISTAKES = ("evicted", "left out of a restore", "rolled back", "lost directory")

_LIMITS = """\
default: &usual
  calls-per-second: 1_000
  watchers: 1000
  connections: 100
users:
  kube-apiserver: {}          # no limits
  reports: {<<: *usual, calls-per-second: 0.5}
  007:
    blocked: yes
  "a\tb": ~
addresses:
  10.0.8.0/24:
    connections: 10
  2001:db8::7:
    blocked: true
  ::ffff:10.1.0.0/112: {blocked: Off}
  local: {}
"""
LIMITS_FILES = {
    "plain": _LIMITS.encode(),
    "windows": _LIMITS.replace("\n", "\r\n").encode("utf-8-sig"),
    "utf-16": _LIMITS.encode("utf-16"),
    "json": b'{"users": {"reports": {"watchers": 5}}, "addresses": {"local": null}}',
}


def mark_set(mistake):
    return f"mark_{mistake.replace(' ', '_')}"


def configure_survivor(member, mistake):
    """Give the member that continues after a mistake the flags with which it does so."""
    if mistake == "evicted":
        configure(member, force_new_cluster=True)
    elif mistake == "left out of a restore":
        configure(member, initial_cluster=listing(member))


def directory_ids(member):
    return json.loads(msgspec.json.encode(member.parts.machine.lineage.record.directories))


def save_disks(cluster, folder):
    """Write the disks of a cluster whose members are all down, and its time."""
    assert not cluster.running
    disks = {}
    for member in cluster.members:
        database = member.config.layout.member / "db"
        files = {path: bytes(inode.live) for path, inode in member.filesystem._names.items()}
        pairs = None
        if files.pop(database, None) is not None:
            with closing(member.engines.open(create=False)) as engine:
                pairs = [(key.hex(), value.hex()) for key, value in engine.range(b"", None)]
        for path, content in files.items():
            (copy := folder / member.name / path.relative_to("/")).parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(content)
        disks[member.name] = {"id": member._id, "pairs": pairs}
    (folder / "cluster.json").write_text(json.dumps({"time": trio.current_time(), "members": disks}))


@asynccontextmanager
async def thawed_cluster(release, name, folder, **settings):
    """Yield a stopped cluster with a data set's disks and time, and the values that the set must contain."""
    frozen = thaw(release, name, folder)
    saved = json.loads((folder / "cluster.json").read_text())
    await trio.sleep_until(saved["time"])
    async with MemoryCluster(len(saved["members"]), start=False, **settings) as cluster:
        for member in cluster.members:
            _load_disk(member, folder / member.name, saved["members"][member.name])
        yield cluster, frozen.expected


def _load_disk(member, root, saved):
    member._id, filesystem = saved["id"], member.filesystem
    for copy in sorted(one for one in root.rglob("*") if one.is_file()):
        filesystem.make_directory((path := Path("/", copy.relative_to(root))).parent)
        with closing(filesystem.create(path)) as file:
            file.write(0, copy.read_bytes())
        filesystem.make_durable([path])
    if saved["pairs"] is not None:
        with closing(member.engines.open(create=True)) as engine:
            engine.write([(bytes.fromhex(key), bytes.fromhex(value)) for key, value in saved["pairs"]], sync=True)
