"""Runs earlier releases in this process, on the simulated disks and network of a `MemoryCluster`.

Each release is imported under a name of its own, so that members of several releases can form one cluster.
"""

import atexit
import dataclasses
import re
import shutil
import sys
import tempfile
from contextlib import contextmanager
from functools import cache
from importlib import import_module
from pathlib import Path
from unittest.mock import patch

from tests.harness.releases import extract_earlier_version, releases_since
from trioetcd.config import StartRefused
from trioetcd.nursery_server import run_member
from trioetcd.raft import LogLost

_SHARED_SETTINGS = (
    "name",
    "data_dir",
    "initial_cluster_state",
    "initial_cluster_token",
    "force_new_cluster",
    "auto_replace",
    "client_limits_file",
)
_URL_SETTINGS = ("listen_peer_urls", "initial_advertise_peer_urls", "listen_client_urls", "advertise_client_urls")


@cache
def _package(release):
    folder, name = Path(tempfile.mkdtemp()), f"trioetcd_{release.replace('.', '_')}"
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    package = (extract_earlier_version(folder, release) / "trioetcd").rename(folder / name)
    for path in package.rglob("*.py"):
        path.write_text(re.sub(r"\b(from|import) trioetcd\b", rf"\1 {name}", path.read_text()))
    sys.path.append(str(folder))
    return name


_MOVED_AFTER_1_4 = {
    "node.leases.expiry": "node.background.lease_expiry",
    "node.space.removed_files": "node.background.removed_files",
}
_MOVED_AFTER_3_0 = {"startup.restore.restore": "node.startup.restore"}


def module_of(release, name):
    """Import `trioetcd.NAME` of a release, or of the current code if `release` is None."""
    if release is not None and release not in releases_since("3.0.0")[1:]:
        name = _MOVED_AFTER_3_0.get(name, name)
    if release is not None and release not in releases_since("1.4.0")[1:]:
        name = _MOVED_AFTER_1_4.get(name, name)
    return import_module(f"{'trioetcd' if release is None else _package(release)}.{name}")


def config_for(release, config, settings=()):
    """Convert the settings that identify a member, its limits, retention and password. Others keep their defaults."""
    if release is None:
        return config
    old = module_of(release, "config")
    known = {one.name for one in dataclasses.fields(old.MemberConfig)}

    def urls(values):
        return tuple(old.parse_url(str(url)) for url in values)

    if (retention := config.auto_compaction) is not None:
        retention = getattr(module_of(release, "config.auto_compaction"), type(retention).__name__)(*retention)
    founding = {}
    if (password := config.initial_root_password) is not None and "initial_root_password" in known:
        kind = module_of(release, "config.root_password").RootPassword
        password = kind(origin=password.origin, path=password.path, text=password.text)
        founding = {"initial_root_password": password, "bcrypt_cost": config.bcrypt_cost}
    return old.MemberConfig(
        **founding,
        auto_compaction=retention,
        initial_cluster=tuple(old.InitialMember(one.name, urls(one.peer_urls)) for one in config.initial_cluster),
        **{name: getattr(config, name) for name in (*_SHARED_SETTINGS, *settings) if name in known},
        **{name: urls(getattr(config, name)) for name in _URL_SETTINGS},
    )


@contextmanager
def running_releases(releases, *, settings=()):
    """Let each `MemoryMember` whose name is in the mapping run that release. The mapping may change between starts.

    `settings` names further fields of the configuration to pass to those members.
    """

    async def run(config, *, environment, **options):
        if (release := releases.get(config.name)) is None:
            return await run_member(config, environment=environment, **options)
        kind = module_of(release, "node.environment").Environment
        names = [one.name for one in dataclasses.fields(kind) if hasattr(environment, one.name)]
        old_environment = kind(**{name: getattr(environment, name) for name in names})
        try:
            run_old = module_of(release, "nursery_server").run_member
            await run_old(config_for(release, config, settings), environment=old_environment, **options)
        except* module_of(release, "config").StartRefused as group:
            raise StartRefused(repr(group)) from group
        except* module_of(release, "raft").RaftInvariantError as group:
            raise LogLost(repr(group)) from group
        return None

    with patch("trioetcd.testing.member.run_member", run):
        yield
