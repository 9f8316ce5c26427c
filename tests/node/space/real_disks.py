"""Simulated clusters whose files are real, with a log that tests can read."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

from trioetcd.config import LogConfig
from trioetcd.log import LogSink, make_logger, null_logger
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember


class Lines(LogSink):
    def __init__(self) -> None:
        self.lines: list[dict] = []
        self.logger = make_logger(LogConfig(format="json"), sink=self)

    def msg(self, line: bytes) -> None:
        self.lines.append(json.loads(line))

    debug = info = warning = error = critical = msg

    def having(self, text: str) -> list[dict]:
        return [line for line in self.lines if text in line["msg"]]


def put_on_disk(member: MemoryMember, data_dir: Path) -> None:
    """Give a stopped member a real data directory, and let it fail."""
    member.config = replace(member.config, data_dir=data_dir)
    member.filesystem, member.may_fail = OsFileSystem(), True
    member.engines = LevelEngineFolder(directory=data_dir / "member", filesystem=member.filesystem, log=null_logger())


@asynccontextmanager
async def cluster_on(folder: Path, size: int, log: Lines, **settings) -> AsyncIterator[MemoryCluster]:
    """Start a cluster in which each member's data directory is `folder / name`. Its members may fail."""
    async with MemoryCluster(size, start=False, log=log.logger, **settings) as cluster:
        for member in cluster.members:
            put_on_disk(member, folder / member.name)
        await cluster.start_all()
        await cluster.wait_leader()
        yield cluster


def only_failure(member: MemoryMember) -> Exception:
    """Return the single error with which a member has exited."""
    failure = member.failure
    assert failure is not None, f"{member.name} has not failed"
    while isinstance(failure, ExceptionGroup):
        (failure,) = failure.exceptions
    return failure
