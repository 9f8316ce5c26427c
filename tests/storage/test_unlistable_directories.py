"""A directory that cannot be listed must not be taken for an empty one.

`Path.glob` hides all errors, such as missing permissions or a lack of file descriptors.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

from trioetcd.storage.engine import EngineDamage, LevelEngine
from trioetcd.storage.etcd_files.v2_store import newest_snapshot


@contextmanager
def failing_listings() -> Iterator[None]:
    denied = OSError(errno.EACCES, os.strerror(errno.EACCES))
    with patch.object(os, "scandir", side_effect=denied), patch.object(os, "listdir", side_effect=denied):
        yield


def test_a_barrier_fails_if_it_cannot_list_the_logs(tmp_path: Path) -> None:
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        engine.write([(b"key", b"value")])
        make_durable = engine.barrier()
        with failing_listings(), pytest.raises(EngineDamage, match="Permission denied"):
            make_durable()


def test_an_import_from_etcd_fails_if_it_cannot_list_the_snapshots(tmp_path: Path) -> None:
    with failing_listings(), pytest.raises(PermissionError):
        newest_snapshot(tmp_path)
