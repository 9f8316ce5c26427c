"""A restore that fails leaves nothing that prevents another attempt in the same process."""

import shutil
from functools import partial

import pytest

from trioetcd.config.build import member_config
from trioetcd.config.sources import gather
from trioetcd.log import null_logger
from trioetcd.startup.restore.restore import restore
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.storage.engine.transfer import TransferDamage, write_engine
from trioetcd.testing.cluster import MemoryCluster


async def test_a_truncated_stream_does_not_leave_the_new_database_open(autojump_clock, tmp_path):
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        revision = (await member.client.put("k", "v")).header.revision
        await member.parts.write_behind.flush()
        with member.parts.machine.view()[1] as view:
            stream = b"".join(write_engine(view))
    config, filesystem, log = (
        member_config(gather({"data-dir": str(tmp_path / "data")}, {})),
        OsFileSystem(),
        null_logger(),
    )
    folder = partial(LevelEngineFolder, directory=config.data_dir / "member", filesystem=filesystem, log=log)
    attempt = partial(restore, config=config, filesystem=filesystem, log=log)
    with pytest.raises(TransferDamage) as failure:  # its traceback keeps the first attempt's objects alive
        attempt([stream[:-1]], engine_folder=folder())
    shutil.rmtree(config.data_dir)
    assert attempt([stream], engine_folder=folder()).revision == revision, failure
