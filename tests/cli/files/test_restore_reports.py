"""What a restore reports: its progress, and the damage in a snapshot whose checksum is not checked."""

from contextlib import nullcontext
from itertools import pairwise

import pytest
from click.testing import CliRunner

from tests.harness import old_store
from trioetcd.api import messages as m
from trioetcd.api.proto_codec import encode
from trioetcd.cli import main
from trioetcd.storage.etcd_files.bolt_writer import BoltWriter
from trioetcd.storage.etcd_files.state import RECORD_KEY
from trioetcd.storage.machine import StateMachine


def restore(folder, *flags):
    words = ["utl", "snapshot", "restore", str(folder / "db"), f"--data-dir={folder / 'data'}", *flags]
    return CliRunner().invoke(main, words, catch_exceptions=False)


def test_progress_continues_while_the_keys_are_indexed_and_hashed(tmp_path, monkeypatch):
    shown, before_hashing, digest = [], [], StateMachine.digest
    monkeypatch.setattr("trioetcd.cli.files.etcd_files.progress_bar", lambda: nullcontext(shown.append))
    monkeypatch.setattr(StateMachine, "digest", lambda machine: before_hashing.append(shown[-1]) or digest(machine))
    old_store.write(tmp_path / "db", old_store.scatter(((b"%d" % one, bytes(4000)) for one in range(300)), 300))
    assert restore(tmp_path).exit_code == 0
    assert all(0 <= later - earlier < 0.1 for earlier, later in pairwise([0, *shown]))
    assert before_hashing == [pytest.approx(0.75, abs=0.05)]
    assert shown[-2] < shown[-1] == 1


def version(main, sub=0, suffix=b""):
    return RECORD_KEY.pack(main, b"_", sub) + suffix, encode(m.KeyValue(b"k", 2, 2, 1, b"v"))


def write_bucket(path, name, pairs):
    writer = BoltWriter()
    pages = b"".join([*writer.bucket(name, pairs), writer.finish()])
    path.write_bytes(writer.meta_pages() + pages)


DAMAGE = {
    "unsorted revisions": (b"key", [version(3), version(2)]),
    "a repeated revision": (b"key", [version(2), version(2)]),
    "a huge revision": (b"key", [version(2**64 - 1)]),
    "a huge deletion": (b"key", [version(2**63, suffix=b"t")]),
    "a huge compaction": (b"meta", [(b"finishedCompactRev", version(2**63)[0])]),
    "an unknown alarm": (b"alarm", [(encode(m.AlarmMember(1, 300)), b"")]),
    "a misplaced v2 key": (b"trioetcd", [(b"\1", b"")]),
}


@pytest.mark.parametrize("name", DAMAGE)
def test_a_damaged_snapshot_gets_a_message_and_leaves_nothing(tmp_path, name):
    write_bucket(tmp_path / "db", *DAMAGE[name])
    result = restore(tmp_path, "--skip-hash-check")
    assert result.exit_code == 1
    assert "snapshot" in result.stderr.partition("Error: ")[2]
    assert not [*(tmp_path / "data").glob("*")]


@pytest.mark.parametrize("value", [b"\x0a", b"\x0f\x00"])
def test_the_status_of_a_damaged_snapshot_is_a_message(tmp_path, value):
    write_bucket(tmp_path / "db", b"key", [(version(2)[0], value)])
    result = CliRunner().invoke(main, ["utl", "snapshot", "status", str(tmp_path / "db")], catch_exceptions=False)
    assert result.exit_code == 1
    assert "cannot be read" in result.stderr
