"""Reopening, rotating and pruning log files."""

import gzip
import os
import signal
import socket
import sys
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest
import trio

from trioetcd.cli.process.log_control import handle_log_signals
from trioetcd.config import ConfigError, LogConfig
from trioetcd.config.log_rotation import Rotation, parse_rotation
from trioetcd.log import make_logger, open_sink
from trioetcd.log.files import LogFile
from trioetcd.log.journal import Journal
from trioetcd.node.diagnostics.task_tree import render
from trioetcd.storage.disk.durability import make_durable


def test_a_log_file_is_rotated_at_maxsize_and_backups_beyond_maxbackups_are_deleted(tmp_path: Path) -> None:
    times = iter(datetime(2026, 1, 1, tzinfo=UTC) + timedelta(seconds=number) for number in range(100))
    path = tmp_path / "member.log"
    file = LogFile(path, rotation=Rotation(maxsize=1, maxbackups=2, compress=True), now=lambda: next(times))
    (tmp_path / "member-notes.log").write_text("somebody else's")
    for number in range(4):
        file.write(b"%d" % number * 700_000)
    assert path.read_bytes() == b"3" * 700_000
    assert file.wants_tidying
    file.tidy(make_durable)
    kept = sorted(one.name for one in tmp_path.iterdir())
    assert kept == [
        "member-2026-01-01T00-00-01.000.log.gz",
        "member-2026-01-01T00-00-02.000.log.gz",
        "member-notes.log",
        "member.log",
    ]
    assert gzip.decompress((tmp_path / kept[1]).read_bytes()) == b"2" * 700_000
    assert (tmp_path / kept[1]).stat().st_mode & 0o077 == 0


def test_rotated_files_older_than_maxage_are_deleted(tmp_path: Path) -> None:
    file = LogFile(tmp_path / "log", rotation=Rotation(maxage=3))
    for days in (1, 5):
        old = tmp_path / f"log-2020-01-0{days}T00-00-00.000"
        old.touch()
        then = datetime.now(UTC).timestamp() - days * 86400
        os.utime(old, (then, then))
    file.tidy(make_durable)
    assert sorted(one.name for one in tmp_path.iterdir()) == ["log", "log-2020-01-01T00-00-00.000"]


def test_files_dated_in_the_future_do_not_displace_the_newest_log(tmp_path: Path) -> None:
    (tmp_path / "log-2999-01-01T00-00-00.000").touch()
    file = LogFile(tmp_path / "log", rotation=Rotation(maxsize=1, maxbackups=1))
    for _ in range(2):
        file.write(bytes(700_000))
    file.tidy(make_durable)
    assert [one.stat().st_size for one in sorted(tmp_path.iterdir())] == [700_000, 700_000, 0]


def test_a_maxage_longer_than_the_calendar_keeps_every_file(tmp_path: Path) -> None:
    (old := tmp_path / "log-2020-01-01T00-00-00.000").touch()
    LogFile(tmp_path / "log", rotation=Rotation(maxage=999_999)).tidy(make_durable)
    assert old.exists()


def test_rotation_continues_after_the_log_file_was_deleted(tmp_path: Path) -> None:
    file = LogFile(path := tmp_path / "log", rotation=Rotation(maxsize=1))
    file.write(bytes(700_000))
    path.unlink()
    file.write(b"1" * 700_000)
    assert path.read_bytes() == b"1" * 700_000


def test_a_log_file_that_cannot_be_rotated_is_continued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The file may be mounted into a container, or lie in a directory of another user."""

    def refuse(*_: object) -> None:
        raise PermissionError("not allowed")

    file, line = LogFile(path := tmp_path / "log", rotation=Rotation(maxsize=1)), bytes(600_000)
    file.tidy(make_durable)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", refuse)
        file.write(line)
        file.write(line)
    assert (path.stat().st_size, file.wants_tidying) == (2 * len(line), True)
    with pytest.raises(PermissionError, match="not allowed"):
        file.tidy(make_durable)
    file.write(line)
    file.tidy(make_durable)
    file.close()
    assert sorted(one.stat().st_size for one in tmp_path.iterdir()) == [len(line), 2 * len(line)]


def test_rotation_keys_ignore_case_as_in_go() -> None:
    assert parse_rotation('{"MaxSize": 1, "maxBackups": 2}') == Rotation(maxsize=1, maxbackups=2)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("{", "is not valid JSON"),
        ("[]", "is not a JSON object"),
        ('{"size": 1}', "has no key 'size'; expected maxsize, maxage"),
        ('{"maxsize": -1}', "maxsize is -1; expected a non-negative integer"),
        ('{"compress": 1}', "compress is 1; expected true or false"),
    ],
)
def test_invalid_rotation_settings_are_rejected_with_the_reason(text: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        parse_rotation(text)
    assert parse_rotation('{"maxsize": 0, "compress": true}').size_mb == 100


async def test_sighup_reopens_log_files_and_sigusr1_logs_the_task_tree(tmp_path: Path) -> None:
    path = tmp_path / "log"
    sink = open_sink([str(path)])
    log = make_logger(LogConfig(format="auto"), sink=sink)
    async with trio.open_nursery() as nursery:
        tasks = partial(render, as_json=False)
        await nursery.start(partial(handle_log_signals, log=log, files=sink.files, tasks=tasks))
        log.info("before")
        path.rename(tmp_path / "old")
        os.kill(os.getpid(), signal.SIGHUP)
        os.kill(os.getpid(), signal.SIGUSR1)
        with trio.fail_after(5):
            while not path.exists() or b"task tree" not in path.read_bytes():  # noqa: ASYNC110 # files can only be polled
                await trio.sleep(0.001)
        nursery.cancel_scope.cancel()
    assert b'"msg":"before"' in (tmp_path / "old").read_bytes()
    assert b"handle_log_signals" in path.read_bytes()


@pytest.mark.skipif(sys.platform != "linux", reason="the journal is a feature of Linux")
def test_lines_are_sent_to_the_systemd_journal_with_their_priority(
    socket_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened: list[Journal] = []

    def connect() -> Journal:
        opened.append(Journal(str(socket_folder / "socket")))
        return opened[-1]

    monkeypatch.setattr("trioetcd.log.Journal", connect)
    with pytest.raises(ConfigError, match="cannot connect to the journal"):
        open_sink(["systemd/journal"])
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
        journal.bind(str(socket_folder / "socket"))
        log = make_logger(LogConfig(format="json"), sink=open_sink(["systemd/journal"]))
        log.warning("two\nlines")
        head, _, rest = journal.recv(1000).partition(b"MESSAGE\n")
        assert head == b"PRIORITY=4\nSYSLOG_IDENTIFIER=trioetcd\n"
        size = int.from_bytes(rest[:8], "little")
        assert rest[8 + size :] == b"\n"
        assert b'"msg":"two\\nlines"' in rest[8 : 8 + size]
        log.error("x" * 500_000)
        assert len(journal.recv(1_000_000)) > 50_000
        opened[0].close()


def test_a_short_write_does_not_truncate_the_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file, write = LogFile(tmp_path / "log"), os.write
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", lambda descriptor, data: write(descriptor, data[:4]))
        file.write(b"a complete line\n")
    file.close()
    assert file.path.read_bytes() == b"a complete line\n"


def test_a_compressed_file_and_its_name_are_durable_before_the_original_is_deleted(tmp_path: Path) -> None:
    (original := tmp_path / "a-2020-01-01T00-00-00.000.log").write_bytes(b"line\n")
    synced = []

    def note(paths: list[Path]) -> None:
        synced.extend((path.suffix, gzip.decompress(path.read_bytes()), original.exists()) for path in paths)

    file = LogFile(tmp_path / "a.log", rotation=Rotation(compress=True))
    file.tidy(note)
    file.close()
    assert synced == [(".part", b"line\n", True), (".gz", b"line\n", True)]
    assert not original.exists()
