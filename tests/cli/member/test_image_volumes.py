"""The choice of the data directory in the image. `tests/process/test_mounted_volumes.py` has real mounts and data."""

import errno
import os
from collections.abc import Collection
from pathlib import Path

import pytest

from tests.process.container_files import image_variables
from trioetcd.cli.member.image_volumes import with_mounted_volume
from trioetcd.config import ConfigError
from trioetcd.config.build import member_config
from trioetcd.config.sources import Settings, look_up

DEFAULT = "/var/lib/trioetcd"
BITNAMI = "/bitnami/etcd/data"


def chosen(
    *mounts: str, files: Collection[str] = (), flags=None, file: bytes = b"", variables=None, **more
) -> Settings:
    table = "".join(f"36 35 98:0 /source {point} rw - ext4 /dev/sda rw\n" for point in ("/", DEFAULT, *mounts))
    environment = image_variables() | (variables or {})
    settings = look_up(flags or {}, environment, read=lambda _: file)
    seams = {"read": lambda _: table.encode(), "exists": lambda path: str(path) in files}
    seams |= {"is_writable": lambda _: True, "names_in": lambda _: ["certificates"]}
    return with_mounted_volume(settings, environment, **seams | more)


def directory(settings: Settings) -> str:
    return str(member_config(settings).data_dir)


def denied(path: Path):
    raise OSError(errno.EACCES, os.strerror(errno.EACCES), str(path))


@pytest.mark.parametrize(
    ("mounts", "expected"),
    [
        ([], DEFAULT),
        (["/bitnami/etcd-data", "/bitnami/etcd/conf", "/etcd-data", "/other.etcd", "/var/lib"], DEFAULT),
        (["/bitnami"], BITNAMI),
        (["/bitnami/etcd"], BITNAMI),
        ([BITNAMI], BITNAMI),
        (["/bitnami/etcd", BITNAMI], BITNAMI),
        (["/default.etcd"], "/default.etcd"),
        (["/var/lib/etcd"], "/var/lib/etcd/default.etcd"),
        (["/var/lib/etcd/default.etcd"], "/var/lib/etcd/default.etcd"),
    ],
)
def test_a_mount_for_another_image_gets_the_data(mounts: list[str], expected: str) -> None:
    settings = chosen(*mounts, files=[expected] if mounts in (["/bitnami"], ["/var/lib/etcd"]) else [])
    assert (directory(settings), settings.warnings) == (expected, ())


@pytest.mark.parametrize("seams", [{}, {"exists": denied}], ids=["other files", "unreadable"])
@pytest.mark.parametrize("mount", ["/bitnami", "/var/lib/etcd"])
def test_a_general_mount_without_the_directory_only_causes_a_warning(mount: str, seams: dict) -> None:
    """It may be read-only, or hold certificates or the WAL, and the image of 1.0.0 runs beside it."""
    settings = chosen(mount, **seams)
    (warning,) = settings.warnings
    assert directory(settings) == DEFAULT
    assert f"the mount at {mount} is not used" in warning


EMPTY = {"names_in": lambda _: ["lost+found"]}


@pytest.mark.parametrize("seams", [{}, EMPTY])
def test_a_general_mount_without_the_directory_does_not_compete(seams: dict) -> None:
    assert directory(chosen("/var/lib/etcd", BITNAMI, **seams)) == BITNAMI


@pytest.mark.parametrize(
    ("mount", "expected"), [("/bitnami", BITNAMI), ("/var/lib/etcd", "/var/lib/etcd/default.etcd")]
)
def test_an_empty_general_mount_gets_a_new_store(mount: str, expected: str) -> None:
    settings = chosen(mount, **EMPTY)
    assert (directory(settings), settings.warnings) == (expected, ())


@pytest.mark.parametrize("seams", [EMPTY, {"names_in": denied}], ids=["empty", "private"])
def test_a_new_store_is_refused_beside_a_general_mount_that_belongs_to_root(seams: dict) -> None:
    seams = seams | {"is_writable": lambda path: str(path) != "/bitnami"}
    with pytest.raises(ConfigError, match=f"cannot write to the mount at /bitnami.*chown.*ETCD_DATA_DIR.* {DEFAULT}"):
        directory(chosen("/bitnami", **seams))
    assert directory(chosen("/bitnami", variables={"ETCD_DATA_DIR": DEFAULT}, **seams)) == DEFAULT
    assert directory(chosen("/bitnami", files=[f"{DEFAULT}/member"], **seams)) == DEFAULT


def test_an_empty_general_mount_yields_to_data_to_the_wal_and_to_the_users_volume(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    for source in ({}, WITH_FILE):
        assert directory(chosen("/bitnami", files=[f"{DEFAULT}/member"], **source, **EMPTY)) == DEFAULT
    assert directory(chosen("/bitnami", flags={"wal-dir": "/bitnami/wal"}, **EMPTY)) == DEFAULT
    assert directory(chosen("/bitnami", str(tmp_path), **WITH_FILE, **EMPTY)) == "default.trioetcd"


def test_two_empty_general_mounts_are_refused() -> None:
    with pytest.raises(ConfigError, match="could each be meant for the data"):
        directory(chosen("/bitnami", "/var/lib/etcd", **EMPTY))


@pytest.mark.parametrize(
    "source",
    [
        {"flags": {"name": "a {b}"}},
        {"variables": {"ETCD_NAME": "a {b}"}},
        {"flags": {"config-file": "file"}, "file": b"name: 'a {b}'"},
    ],
)
def test_the_name_selects_etcds_directory(source: dict) -> None:
    assert directory(chosen(r"/a\040{b}.etcd", "/default.etcd", **source)) == "/a {b}.etcd"


@pytest.mark.parametrize("path", [DEFAULT, f"{DEFAULT}/", "/data"])
def test_a_directory_that_the_user_sets_wins_even_if_it_is_the_default(path: str) -> None:
    for source in (
        {"flags": {"data-dir": path}},
        {"variables": {"ETCD_DATA_DIR": path}},
        {"variables": {"TRIOETCD_DATA_DIR": path}},
        {"flags": {"config-file": "file"}, "file": f"data-dir: {path}".encode()},
    ):
        settings = chosen("/bitnami/etcd", "/default.etcd", exists=denied, **source)
        assert directory(settings) == path.rstrip("/")
        assert not any("mount" in warning for warning in settings.warnings)


@pytest.mark.parametrize("name", ["member", "trioetcd-converted", "restore-in-progress"])
@pytest.mark.parametrize("mounts", [["/bitnami/etcd"], ["/bitnami/etcd", "/default.etcd"]])
def test_existing_data_wins_with_a_warning(mounts: list[str], name: str) -> None:
    settings = chosen(*mounts, files=[f"{DEFAULT}/{name}"])
    (warning,) = settings.warnings
    assert directory(settings) == DEFAULT
    assert all(f"the mount at {point}" in warning for point in mounts)


def test_existing_data_wins_if_a_configuration_file_leaves_the_directory_out() -> None:
    files = [str(Path("default.trioetcd/member").absolute())]
    assert (
        directory(chosen(BITNAMI, files=files, flags={"config-file": "file"}, file=b"name: default"))
        == "default.trioetcd"
    )


def test_a_saved_snapshot_does_not_count_as_data() -> None:
    assert directory(chosen(BITNAMI, files=[DEFAULT, f"{DEFAULT}/backup.snap"])) == BITNAMI


def test_several_mounts_are_refused_with_the_choices() -> None:
    with pytest.raises(
        ConfigError, match=f"/bitnami/etcd and /default.etcd .* {BITNAMI} or /default.etcd or {DEFAULT}"
    ):
        directory(chosen("/bitnami/etcd", "/default.etcd"))


def test_an_unreadable_default_is_not_taken_for_an_empty_one() -> None:
    with pytest.raises(ConfigError, match=f"cannot tell whether {DEFAULT} or the mount .* Permission denied"):
        directory(chosen(BITNAMI, exists=denied))
    assert directory(chosen(exists=denied)) == DEFAULT


def test_an_unreadable_mount_table_is_reported() -> None:
    settings = chosen(read=denied)
    assert directory(settings) == DEFAULT
    assert settings.warnings == ("cannot read /proc/self/mountinfo to look for a data volume: Permission denied",)


def test_mounts_change_nothing_outside_the_image() -> None:
    settings = look_up({}, {})
    assert with_mounted_volume(settings, {}, read=denied, exists=denied) == settings


# -- without the image's ETCD_DATA_DIR

OWN = "/default.etcd"
NO_VOLUME = "is not on a volume"
WITH_FILE = {"flags": {"config-file": "file"}, "file": b"name: default"}


@pytest.mark.parametrize("source", [WITH_FILE, {"variables": {"ETCD_DATA_DIR": ""}}, {"flags": {"data-dir": ""}}])
@pytest.mark.parametrize(
    ("mounts", "data", "expected", "warnings"),
    [
        ([], [], DEFAULT, []),
        ([], [DEFAULT], DEFAULT, []),
        ([], [OWN], OWN, [NO_VOLUME]),
        ([], [OWN, DEFAULT], OWN, [f"{DEFAULT} has a member's data", NO_VOLUME]),
        ([], ["/default.trioetcd"], DEFAULT, ["/default.trioetcd has a member's data"]),
        ([OWN], [], OWN, []),
        ([OWN], [DEFAULT], OWN, [f"{DEFAULT} has a member's data"]),
        ([f"{OWN}/member"], [OWN], OWN, []),
        ([BITNAMI], [], BITNAMI, []),
        ([BITNAMI], [DEFAULT], BITNAMI, [f"{DEFAULT} has a member's data"]),
        ([BITNAMI], [OWN], OWN, ["is used instead of the mount", NO_VOLUME]),
        (["/var/lib/etcd"], [DEFAULT], DEFAULT, ["is not used as the data directory"]),
        (["/default", "/default.etcd2"], [DEFAULT], DEFAULT, []),
    ],
)
def test_the_images_directory_replaces_an_empty_default_on_no_volume(
    monkeypatch, *, source, mounts, data, expected, warnings
):
    monkeypatch.chdir("/")
    settings = chosen(*mounts, files=[f"{one}/member" for one in data], data_dir_suffix="etcd", **source)
    assert str(member_config(settings, data_dir_suffix="etcd").data_dir.absolute()) == expected
    found = [one for one in settings.warnings if not one.startswith("--config-file") or "ETCD_DATA_DIR" in one]
    assert all(part in warning for part, warning in zip(warnings, found, strict=True))


def test_a_working_directory_on_a_volume_keeps_the_data(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert directory(chosen(str(tmp_path.parent), **WITH_FILE)) == "default.trioetcd"


@pytest.mark.parametrize("seams", [{"exists": denied}, {"read": denied}])
def test_a_default_that_may_have_data_or_be_on_a_volume_is_kept(seams: dict) -> None:
    assert directory(chosen(**WITH_FILE, **seams)) == "default.trioetcd"


def test_a_user_who_cannot_write_to_the_images_directory_keeps_the_default() -> None:
    settings = chosen(**WITH_FILE, files=[DEFAULT, "/"], is_writable=lambda path: str(path) != DEFAULT)
    assert directory(settings) == "default.trioetcd"
    assert NO_VOLUME in settings.warnings[-1]


def test_a_restore_that_the_member_does_not_use_is_reported(monkeypatch) -> None:
    monkeypatch.chdir("/")
    (warning,) = chosen(files=[f"{OWN}/member"]).warnings
    assert warning.endswith(f"to {OWN}")
    assert directory(chosen(files=[f"{OWN}/member"], flags={"data-dir": OWN})) == OWN


@pytest.mark.parametrize("flag", ["data-dir", "wal-dir"])
def test_a_directory_that_the_user_sets_is_reported_unless_it_leads_to_a_volume(tmp_path, flag: str) -> None:
    (volume := tmp_path / "volume").mkdir()
    (tmp_path / "in").symlink_to(volume)
    (volume / "out").symlink_to(tmp_path)
    for path, count in {"volume": 0, "in/new": 0, "volume2": 1, "volume/out/new": 1, "volume/../new": 1}.items():
        warnings = chosen(str(volume), flags={flag: str(tmp_path / path)}).warnings
        assert [NO_VOLUME in one for one in warnings] == [True] * count, path


@pytest.mark.parametrize(
    ("wal_dir", "has_own_log", "expected"),
    [("/wal", True, "default.trioetcd"), ("/wal", False, DEFAULT), (f"{DEFAULT}/member/wal", True, DEFAULT)],
)
def test_the_images_database_is_not_paired_with_another_stores_log(wal_dir, has_own_log, expected) -> None:
    files = [f"{DEFAULT}/member", *[f"{DEFAULT}/member/wal"] * has_own_log]
    settings = chosen("/wal", files=files, flags={"config-file": "file"}, file=f"wal-dir: {wal_dir}".encode())
    assert directory(settings) == expected
    assert any(one.endswith(f"to {DEFAULT}, and remove wal-dir") for one in settings.warnings) == (expected != DEFAULT)
