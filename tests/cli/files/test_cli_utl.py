"""`trioetcd utl` matches etcdutl's output and exit codes."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from trioetcd.api import messages as m
from trioetcd.api.proto_codec import encode
from trioetcd.cli import main
from trioetcd.cli.ctl.output.tables import human_bytes
from trioetcd.cli.files.waiting import when_free
from trioetcd.startup.files.ownership import FORMAT, OWNER_FILE
from trioetcd.storage.disk.filesystem import DirectoryInUse, lock_directory
from trioetcd.storage.engine import LevelEngine, MemoryEngine
from trioetcd.storage.engine.transfer import write_engine
from trioetcd.storage.etcd_files.bolt_writer import BoltWriter
from trioetcd.storage.etcd_files.source import SourceInUse
from trioetcd.storage.etcd_files.state import RECORD_KEY
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.schema import MEMBER_PREFIX, META_CLUSTER_VERSION, POSITION, REVISION_PREFIX

HASH = 3658645045
BUMPED_HASH = 2037457409
"""The hashes that etcdutl 3.7.4 prints for the same files."""


def write_database(path: Path, buckets: dict[bytes, list[tuple[bytes, bytes]]]) -> None:
    writer = BoltWriter()
    pages = [page for name, pairs in buckets.items() for page in writer.bucket(name, pairs)]
    pages.append(writer.finish())
    path.write_bytes(b"".join((writer.meta_pages(), *pages)))


def utl(*args: object) -> Result:
    return CliRunner().invoke(main, ["utl", *map(str, args)])


def run(*args: object) -> Result:
    return utl("snapshot", *args)


def test_snapshot_status_prints_hash_revision_key_count_size_and_version(file: Path) -> None:
    simple = run("status", file)
    assert simple.exit_code == 0
    hash_text, revision, keys, size, version = simple.output.rstrip("\n").split(", ")
    is_former = file.read_bytes().startswith(b"teng")
    size_bytes = file.stat().st_size - (0 if is_former else 32)
    total = 2 if is_former else 1
    assert (revision, keys, size, version) == ("2", str(total), human_bytes(size_bytes), "" if is_former else "3.6.0")
    as_json = run("status", file, "-w", "json").output
    assert as_json == (
        f'{{"hash":{int(hash_text, 16)},"revision":2,"totalKey":{total},"totalSize":{size_bytes},'
        f'"version":"{version}"}}\n'
    )
    fields = run("status", file, "-w", "fields").output.splitlines()
    assert fields == [
        f'"Hash" : {int(hash_text, 16)}',
        '"Revision" : 2',
        f'"Keys" : {total}',
        f'"Size" : {size_bytes}',
        f'"Version" : {version}',
    ]
    table = run("status", file, "--write-out=table").output.splitlines()
    assert table[1].replace("│", " ").split() == ["HASH", "REVISION", "TOTAL", "KEYS", "TOTAL", "SIZE", "VERSION"]
    assert table[3].replace("│", " ").split() == [hash_text, "2", keys, *size.split(), *version.split()]
    assert len({len(line) for line in table}) == 1


def test_snapshot_status_reports_the_storage_version_that_etcd_recorded(tmp_path: Path) -> None:
    write_database(tmp_path / "db", {b"key": [], b"meta": [(b"storageVersion", b"3.7.0")]})
    assert run("status", tmp_path / "db").output.endswith(", 3.7.0\n")


def test_hashkv_prints_the_hash(file: Path) -> None:
    before = file.read_bytes()
    assert utl("hashkv", file).output == f"{HASH}, 2, -1\n"
    assert (
        utl("hashkv", file, "--rev=1", "-w=json").output
        == '{"hash":1084519789,"hashRevision":1,"compactRevision":-1}\n'
    )
    assert (
        utl("-w", "fields", "hashkv", file).output == f'"Hash" : {HASH}\n"Hash revision" : 2\n"Compact revision" : -1\n'
    )
    assert "HASH REVISION" in utl("hashkv", file, "-w", "table").output
    assert utl("hashkv", file, "--rev", 3).output == "Error: mvcc: required revision is a future revision\n"
    assert file.read_bytes() == before


def test_hashkv_matches_etcdutl_on_a_database_restored_with_bump_revision(tmp_path: Path) -> None:
    last = RECORD_KEY.pack(109, b"_", 0)
    put = encode(m.KeyValue(key=b"k", create_revision=2, mod_revision=2, version=1, value=b"v"))
    versions = [(RECORD_KEY.pack(2, b"_", 0), put), (last, b"")]
    write_database(tmp_path / "db", {b"key": versions, b"meta": [(b"scheduledCompactRev", last)]})
    assert utl("hashkv", tmp_path / "db").output == f"{BUMPED_HASH}, 109, 109\n"


def test_hashkv_and_defrag_work_on_a_data_dir_only_while_it_is_not_in_use(file: Path, tmp_path: Path) -> None:
    data_dir = tmp_path / "a member"
    assert run("restore", file, "--data-dir", data_dir, "--bump-revision=0").exit_code == 0
    assert utl("hashkv", data_dir).output == f"{HASH}, 2, -1\n"
    assert utl("defrag", "--data-dir", data_dir).exit_code == 0
    assert utl("hashkv", data_dir).output == f"{HASH}, 2, -1\n"
    with lock_directory(data_dir):
        for command in (("hashkv", data_dir), ("defrag", "--data-dir", data_dir)):
            result = utl(*command, "--timeout", "1ms")
            assert result.exit_code == 1
            assert "in use by process" in result.output


@pytest.mark.parametrize(
    ("target", "code", "text"),
    [
        ("3.4", 128, 'target version "3.4" not supported'),
        ("3.6.1", 128, 'expected "X.Y", got "3.6.1"'),
        ("3.6", 1, "trioetcd utl export"),
        ("3.7", 0, "nothing to migrate"),
        ("3.8", 1, 'version "3.8.0" is not supported'),
    ],
)
def test_migrate_accepts_only_the_current_storage_version_as_the_target(
    tmp_path: Path, target: str, code: int, text: str
) -> None:
    (tmp_path / OWNER_FILE).write_bytes(FORMAT)
    engine = LevelEngine.open(tmp_path / "member" / "db", create=True)
    engine.write([(META_CLUSTER_VERSION, b"3.7.0")])
    engine.close()
    result = utl("migrate", "--data-dir", tmp_path, "--target-version", target)
    assert (result.exit_code, text in result.output) == (code, True)


def test_defrag_rejects_a_data_dir_that_is_missing_or_was_created_by_etcd(tmp_path: Path) -> None:
    (tmp_path / "member" / "snap").mkdir(parents=True)
    assert "is the data directory of etcd" in utl("defrag", "--data-dir", tmp_path).output
    assert "no such directory" in utl("defrag", "--data-dir", tmp_path / "none").output


def test_opening_a_locked_data_dir_or_database_is_retried_until_the_lock_is_released() -> None:
    tries = iter([DirectoryInUse(Path("a"), "1"), SourceInUse("b is in use"), None])

    @contextmanager
    def held() -> Iterator[str]:
        if (refusal := next(tries)) is not None:
            raise refusal
        yield "held"

    with when_free(held, 0) as found:
        assert found == "held"


@pytest.mark.parametrize(
    ("size", "text"),
    [
        (0, "0 B"),
        (9, "9 B"),
        (569, "569 B"),
        (1000, "1.0 kB"),
        (40_960, "41 kB"),
        (999_999, "1000 kB"),
        (2_100_000, "2.1 MB"),
    ],
)
def test_byte_sizes_are_formatted_in_human_readable_units(size: int, text: str) -> None:
    assert human_bytes(size) == text


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("snapshot status", 128),
        ("snapshot restore", 128),
        ("snapshot restore a b", 128),
        ("snapshot restore a --bump-revision 1", 128),
        ("snapshot restore a --nope", 1),
        ("snapshot nothing", 1),
        ("snapshot status a -w xml", 4),
        ("hashkv", 1),
        ("hashkv a --rev x", 1),
        ("defrag", 1),
        ("migrate --data-dir a", 1),
        ("--nope", 1),
        ("snapshot", 0),
        ("version", 0),
    ],
)
def test_exit_codes_match_etcdutl(line: str, code: int) -> None:
    assert utl(*line.split()).exit_code == code


def test_status_and_restore_report_a_missing_snapshot_file(tmp_path: Path) -> None:
    for command in (("status",), ("restore", "--data-dir", tmp_path / "new")):
        result = run(*command, tmp_path / "none")
        assert result.exit_code == 1
        assert "No such file" in result.output
    assert not (tmp_path / "new").exists()


def test_snapshot_restore_creates_a_data_dir_and_refuses_to_overwrite_it(file: Path, tmp_path: Path) -> None:
    (tmp_path / "new" / "lost+found").mkdir(parents=True)
    args = ("restore", file, "--data-dir", tmp_path / "new", "--name", "n")
    assert run(*args, "--bump-revision=0").exit_code == 0
    machine = StateMachine.open(engine=LevelEngine.open(tmp_path / "new" / "member" / "db", create=False))
    assert machine.store.revision == 2
    assert machine.applied.index == 2
    assert [member.name for member in machine.members.members()] == ["n"]
    machine.close()
    again = run(*args)
    assert again.exit_code == 1
    assert f'data-dir "{tmp_path / "new"}" not empty' in again.output


def test_export_gives_the_same_result_for_legacy_trioetcd_snapshots_and_etcd_snapshots(
    file: Path, tmp_path: Path
) -> None:
    exported = tmp_path / "exported"
    assert CliRunner().invoke(main, ["utl", "export", str(file), str(exported)]).exit_code == 0
    assert run("status", exported, "-w", "json").output == (
        '{"hash":627165641,"revision":2,"totalKey":1,"totalSize":20480,"version":"3.6.0"}\n'
    )


def test_a_plain_restore_leaves_a_gap_and_says_how_to_restore_a_second_time(file: Path, tmp_path: Path) -> None:
    result = run("restore", file, "--data-dir", tmp_path / "first")
    assert "ends at revision 2. The new cluster continues at 1000000002" in result.output
    assert utl("hashkv", tmp_path / "first").output.endswith(", 1000000002, -1\n")
    assert utl("hashkv", tmp_path / "first", "--rev", 2).output == f"{HASH}, 2, -1\n"
    assert "compacted" in utl("hashkv", tmp_path / "first", "--rev", 3).output
    remedy = re.findall(r"--bump-revision \d+ --mark-compacted", result.output)[0].split()
    assert "continues at" not in run("restore", file, "--data-dir", tmp_path / "second", *remedy).output
    assert utl("hashkv", tmp_path / "second").output.endswith(", 2000000002, 2000000002\n")


def test_restore_can_bump_the_revision(file: Path, tmp_path: Path) -> None:
    args = ("restore", file, "--data-dir", tmp_path / "new")
    for half in (("--bump-revision", 1000), ("--mark-compacted",)):
        result = run(*args, *half)
        assert result.exit_code == 128
        assert "--mark-compacted required" in result.output
    assert run(*args, "--bump-revision", 1000, "--mark-compacted").exit_code == 0
    machine = StateMachine.open(engine=LevelEngine.open(tmp_path / "new" / "member" / "db", create=False))
    assert (machine.store.revision, machine.store.compact_revision) == (1002, 1002)
    assert machine.store.get(b"k") is not None
    machine.close()


def test_restore_resolves_hostnames_before_comparing_peer_urls(file: Path, tmp_path: Path) -> None:
    args = ("restore", file, "--name=m1", "--initial-advertise-peer-urls=http://127.0.0.1:1")
    assert run(*args, "--data-dir", tmp_path / "same", "--initial-cluster=m1=http://localhost:1").exit_code == 0
    result = run(*args, "--data-dir", tmp_path / "other", "--initial-cluster=m1=http://127.0.0.2:1")
    assert result.exit_code == 1
    assert "--initial-cluster has m1=http://127.0.0.2:1 but" in result.output
    assert not (tmp_path / "other").exists()


def test_restoring_a_truncated_snapshot_fails_and_creates_no_data_dir(file: Path, tmp_path: Path) -> None:
    file.write_bytes(file.read_bytes()[:-1])
    result = run("restore", file, "--data-dir", tmp_path / "new")
    assert result.exit_code == 1
    assert "take a new snapshot" in result.output
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (POSITION, b"\xc1"),
        (POSITION, b"\x03"),
        (MEMBER_PREFIX + bytes(8), b"\x01"),
        (REVISION_PREFIX + b"short", b""),
        (META_CLUSTER_VERSION, b"\xff"),
    ],
)
def test_restore_rejects_a_snapshot_with_a_valid_checksum_but_malformed_records(
    tmp_path: Path, key: bytes, value: bytes
) -> None:
    engine = MemoryEngine()
    engine.write([(key, value)])
    stream = b"".join(write_engine(engine))
    path = tmp_path / "backup"
    path.write_bytes(stream + sha256(stream).digest())
    result = run("restore", path, "--data-dir", tmp_path / "new")
    assert result.exit_code == 1
    assert "is not the state of a member" in result.output


def test_restore_rejects_a_member_name_missing_from_initial_cluster(file: Path, tmp_path: Path) -> None:
    result = run("restore", file, "--data-dir", tmp_path / "new", "--name", "x", "--initial-cluster", "y=http://a:1")
    assert result.exit_code == 1
    assert "couldn't find local name 'x'" in result.output


@pytest.mark.parametrize("bucket", [b"authRoles", b"authUsers"])
def test_import_reports_a_user_or_role_name_that_is_not_utf8(tmp_path: Path, bucket: bytes) -> None:
    write_database(tmp_path / "db", {bucket: [(b"r\xff", encode(m.Role(name=b"r\xff")))], b"key": []})
    result = utl("import", tmp_path / "db", "--skip-hash-check", "--data-dir", tmp_path / "new")
    assert r"b'r\xff' is not valid UTF-8" in result.output


@pytest.mark.parametrize("has_keys", [True, False])
def test_export_preserves_a_compact_revision_higher_than_every_key_revision(tmp_path: Path, has_keys: bool) -> None:
    """Version 0.2.0 recorded a bumped revision only as the compact revision."""
    put = encode(m.KeyValue(key=b"k", create_revision=2, mod_revision=2, version=1))
    meta = [(b"scheduledCompactRev", RECORD_KEY.pack(109, b"_", 0))]
    write_database(tmp_path / "db", {b"key": [(RECORD_KEY.pack(2, b"_", 0), put)] * has_keys, b"meta": meta})
    assert utl("export", tmp_path / "db", tmp_path / "out", "--skip-hash-check").exit_code == 0
    assert run("status", tmp_path / "out").output.split(", ")[1:3] == ["109", str(int(has_keys))]
    assert utl("hashkv", tmp_path / "out").output == utl("hashkv", tmp_path / "db").output


@pytest.mark.parametrize("file", ["etcd"], indirect=True)
def test_the_restore_progress_bar_ends_at_100_percent(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    assert re.findall(r"\d+%", run("restore", file, "--data-dir", tmp_path / "new").stderr)[-1] == "100%"


def test_restore_reads_its_flags_as_serve_does(file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A shell leaves `~` after `=` alone. If only `serve` expanded it, the member would start without the data."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    assert run("restore", file, "--data-dir=~/data", "--wal-dir=~/wal").exit_code == 0
    assert sorted(one.name for one in (tmp_path / "home").iterdir()) == ["data", "wal"]


def test_a_revision_bump_must_leave_room_for_later_writes(file: Path, tmp_path: Path) -> None:
    restore = ("restore", file, "--data-dir", tmp_path / "data", "--mark-compacted", "--bump-revision")
    refused = run(*restore, 2**63 - 1)
    assert "is not in the range" in refused.stderr
    assert not (tmp_path / "data").exists()
    assert run(*restore, 2**62).exit_code == 0


def test_defrag_creates_files_that_only_their_owner_can_read(file: Path, tmp_path: Path) -> None:
    assert run("restore", file, "--data-dir", tmp_path / "data").exit_code == 0
    before = os.umask(0o022)
    try:
        assert utl("defrag", "--data-dir", tmp_path / "data").exit_code == 0
    finally:
        os.umask(before)
    assert not [one for one in (tmp_path / "data").rglob("*") if one.stat().st_mode & 0o077]


def test_hashkv_reads_a_directory_of_which_only_member_was_moved(file: Path, tmp_path: Path) -> None:
    assert run("restore", file, "--data-dir", tmp_path / "restored", "--bump-revision=0").exit_code == 0
    (tmp_path / "moved").mkdir()
    (tmp_path / "restored/member").rename(tmp_path / "moved/member")
    assert utl("hashkv", tmp_path / "moved").output == f"{HASH}, 2, -1\n"
