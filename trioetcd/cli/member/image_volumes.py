"""Chooses the data directory in the image, if a volume is mounted where another etcd image keeps its data.

A member that ignored such a volume would look healthy without the old keys, and lose the new ones with its container.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from trioetcd import presence
from trioetcd.config.image import is_in_image, packaged_defaults
from trioetcd.config.layout import MEMBER
from trioetcd.config.sources import Setting, Settings

_MOUNT_TABLE: Final = Path("/proc/self/mountinfo")
"""Unlike a comparison of devices, it also shows a bind mount within one file system."""
_ESCAPE: Final = re.compile(rb"\\([0-7]{3})")
_SEE_MANUAL: Final = 'see "Replacing another image" in docs/CONTAINERS.md'

_DIRECTORIES: Final = {
    "/bitnami/etcd/data": ("/bitnami/etcd/data", "/bitnami/etcd", "/bitnami"),
    # etcd's default is relative, and the working directory of its image depends on the release.
    "/{name}.etcd": ("/{name}.etcd",),
    "/var/lib/etcd/{name}.etcd": ("/var/lib/etcd/{name}.etcd", "/var/lib/etcd"),
}
"""The default data directories of other images, each with the mount points that can hold it, innermost first."""
_GENERAL_MOUNTS: Final = ("/bitnami", "/var/lib/etcd")
"""These may be meant for other files, such as the WAL, so they count only if they have the directory."""


def with_mounted_volume(
    settings: Settings,
    environment: Mapping[str, str],
    *,
    data_dir_suffix: str = "trioetcd",
    read: Callable[[Path], bytes] = Path.read_bytes,
    exists: Callable[[Path], bool] = presence.exists,
) -> Settings:
    """Return the settings with the volume's directory, or with a warning or a problem if that cannot be the choice.

    A directory that the user has set takes precedence, and so does a default directory that already has data.
    """
    text, origin = settings.values["data-dir"]
    if not is_in_image(environment) or (text and packaged_defaults(environment).get(origin) != text):
        return settings
    default = Path(text or f"{settings.text('name')}.{data_dir_suffix}").absolute()
    try:
        volumes = _volumes(read(_MOUNT_TABLE), settings.text("name"))
    except OSError as error:
        return _warn(settings, f"cannot read {_MOUNT_TABLE} to look for a data volume: {error.strerror}")
    for path, mount in list(volumes.items()):
        if mount in _GENERAL_MOUNTS and path != default and (doubt := _doubt_about(path, exists)):
            del volumes[path]
            remedy = f"if it is meant for the data, {_SEE_MANUAL}"
            settings = _warn(settings, f"the mount at {mount} is not used as the data directory: {doubt}; {remedy}")
    if volumes.keys() <= {default}:
        return settings
    mounts = " and ".join(f"the mount at {mount}" for path, mount in volumes.items() if path != default)
    choices = f"set the data directory (ETCD_DATA_DIR or data-dir) to {' or '.join(map(str, {**volumes, default: ''}))}"
    try:
        has_data = _has_data(default, exists)
    except OSError as error:
        return _refuse(settings, f"cannot tell whether {default} or {mounts} has the data: {error.strerror}; {choices}")
    if has_data:
        return _warn(
            settings,
            f"{default} already has data, so it is used instead of {mounts}; unless it is on a volume of yours, the "
            f"data is lost with this container; {_SEE_MANUAL}",
        )
    if len(volumes) > 1:
        listed = " and ".join(volumes.values())
        return _refuse(settings, f"the mounts at {listed} could each be meant for the data; {choices}")
    (directory,) = volumes
    return replace(settings, values={**settings.values, "data-dir": Setting(str(directory), mounts)})


def _volumes(mount_table: bytes, name: str) -> dict[Path, str]:
    """Return the directories of `_DIRECTORIES` that are on a mount, each with its mount point."""
    fields = (line.split(b" ")[4] for line in mount_table.split(b"\n") if line)
    mounted = {os.fsdecode(_ESCAPE.sub(lambda match: bytes([int(match[1], 8)]), field)) for field in fields}
    found: dict[Path, str] = {}
    for directory, points in _DIRECTORIES.items():
        for point in (one.format(name=name) for one in points):
            if point in mounted:
                found.setdefault(Path(directory.format(name=name)), point)
    return found


def _doubt_about(directory: Path, exists: Callable[[Path], bool]) -> str | None:
    try:
        return None if exists(directory) else f"{directory} does not exist"
    except OSError as error:
        return f"cannot check {directory} ({error.strerror})"


def _has_data(directory: Path, exists: Callable[[Path], bool]) -> bool:
    """Other files do not count, or a snapshot that was saved there would make the next start leave the volume."""
    from trioetcd.node.startup.ownership import CONVERTED, RESTORING  # noqa: PLC0415 # keeps startup fast

    return any(exists(directory / name) for name in (MEMBER, CONVERTED, RESTORING))


def _warn(settings: Settings, warning: str) -> Settings:
    return replace(settings, warnings=(*settings.warnings, warning))


def _refuse(settings: Settings, problem: str) -> Settings:
    return replace(settings, problems=(*settings.problems, problem))
