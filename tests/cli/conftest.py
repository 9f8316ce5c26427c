"""Fixtures for the CLI tests."""

from hashlib import sha256
from pathlib import Path

import pytest

from tests.tools.conftest import pair  # noqa: F401
from trioetcd.api import messages as m
from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.engine.transfer import write_engine
from trioetcd.storage.etcd_files.bolt_writer import BoltWriter
from trioetcd.storage.etcd_files.state_writer import database_pages
from trioetcd.storage.machine import Committed, StateMachine
from trioetcd.storage.requests import Proposal, RaftRequest


@pytest.fixture(params=["former", "etcd"])
def file(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A snapshot with one key, in either format."""
    engine = MemoryEngine()
    put = RaftRequest(m.PutRequest(key=b"k", value=b"v"))
    StateMachine.open(engine=engine).apply([Committed(1, 1, Proposal(1, (put,))), Committed(2, 1, None)])
    if request.param == "former":
        stream = b"".join(write_engine(engine))
    else:
        writer = BoltWriter()
        pages = list(database_pages(engine.range(b"", None), writer))
        stream = b"".join((writer.meta_pages(), *pages))
    path = tmp_path / "backup"
    path.write_bytes(stream + sha256(stream).digest())
    return path
