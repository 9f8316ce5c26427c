"""Configures and creates the data directory of a restored or imported member."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import trio

from trioetcd.cli.commands import product_name
from trioetcd.config import MemberConfig
from trioetcd.config.member import parse_initial_cluster
from trioetcd.config.url import parse_urls
from trioetcd.log import Logger
from trioetcd.node.startup.initial_cluster import check_initial_cluster
from trioetcd.node.startup.ownership import ETCD_GUARD, OWNER_FILE, RESTORING, UNFINISHED_OWNER_FILE
from trioetcd.node.startup.restore import Identity, restore
from trioetcd.production.names import resolve
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.storage.filesystem import LOCK_FILE, OsFileSystem
from trioetcd.storage.machine import StateMachine


def new_member(flags: Mapping[str, str], log: Logger) -> MemberConfig:
    """Build and validate the new member's configuration. Raises `ConfigError` or `StartRefused`."""
    config = MemberConfig(
        name=flags["name"],
        data_dir=Path(flags["data-dir"] or f"{flags['name']}.{product_name()}"),
        wal_dir=Path(flags["wal-dir"]) if flags["wal-dir"] else None,
        initial_cluster=parse_initial_cluster(flags["initial-cluster"]),
        initial_cluster_token=flags["initial-cluster-token"],
        initial_advertise_peer_urls=parse_urls(flags["initial-advertise-peer-urls"]),
    )
    trio.run(partial(check_initial_cluster, config, resolve=resolve, log=log))
    return config


def create_member(
    stream: Iterable[bytes],
    config: MemberConfig,
    log: Logger,
    *,
    replay: Callable[[StateMachine], None],
    identity: Identity | None = None,
) -> None:
    """Run `restore` on the real file system. On failure, remove the files that it created."""
    filesystem = OsFileSystem()
    restore(
        stream,
        config=config,
        filesystem=filesystem,
        engine_folder=LevelEngineFolder(filesystem=filesystem, directory=config.data_dir / "member", log=log),
        log=log,
        replay=replay,
        identity=identity,
        cleanup=partial(_remove_on_failure, config),
    )


@contextmanager
def _remove_on_failure(config: MemberConfig) -> Iterator[None]:
    try:
        yield
    except BaseException:
        wal_files = [path for path in config.wal_directory.glob("*") if path.is_file()]
        names = "member", ETCD_GUARD, OWNER_FILE, UNFINISHED_OWNER_FILE, RESTORING, LOCK_FILE
        own = [config.data_dir / name for name in names]
        for path in (*wal_files, *own):
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)
        raise
