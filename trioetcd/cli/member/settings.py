"""Looks up a member's settings, with the paths that depend on where it runs."""

from collections.abc import Mapping
from pathlib import Path

from trioetcd.cli.member.image_volumes import with_mounted_volume
from trioetcd.config.sources import Settings, look_up


def member_settings(
    flags: Mapping[str, str], environment: Mapping[str, str], *, data_dir_suffix: str = "trioetcd"
) -> Settings:
    settings = look_up(flags, environment, read=_read_config_file)
    return with_mounted_volume(settings, environment, data_dir_suffix=data_dir_suffix)


def _read_config_file(file: Path) -> bytes:
    from trioetcd.cli.member.cluster_folder import read_relocated  # noqa: PLC0415 # PyYAML is slow to import

    return read_relocated(file)
