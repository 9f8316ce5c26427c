"""Every command on simulated macOS and Windows: it works, or it is refused in one sentence."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.installation.environments import simulating
from tests.setups.clusters import Setup, Workshop
from tests.setups.commands import ROWS, Cell
from tests.setups.launcher import Launcher, Process, launching

pytestmark = pytest.mark.process

REFUSED = {
    "darwin": (),
    "win32": (
        *("serve ", "join ", "recover ", "restore ", "check /", "standby init", "snapshot status", "snapshot restore"),
        *(f"utl {name}" for name in ("snapshot", "import", "export", "wal", "hashkv", "defrag", "migrate")),
        *("backup run", "backup restore", "backup verify backups --restore"),
    ),
}


class PlatformWorkshop(Workshop):
    """Runs commands on a simulated platform. A refused one is repeated on this platform, so that its row continues."""

    def __init__(self, simulated: Launcher, real: Launcher, folder: Path, refused: tuple[str, ...]) -> None:
        super().__init__(simulated, folder)
        self.real = Workshop(real, folder)
        self._refused = refused

    def start(self, *words: object, **options: Any) -> Process:
        process = super().start(*words, **options)
        if not " ".join(process.words).startswith(self._refused):
            return process
        assert process.wait().code, str(process)
        assert "on Windows" in process.stderr, str(process)
        assert "Traceback" not in process.stderr, str(process)
        return self.real.start(*words, **options)


@pytest.fixture(scope="module", params=REFUSED)
def workshop(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PlatformWorkshop]:
    new = tmp_path_factory.mktemp
    with launching(new("simulated"), **simulating(request.param)) as simulated, launching(new("real")) as real:
        yield PlatformWorkshop(simulated, real, new("shared"), REFUSED[request.param])


@pytest.mark.parametrize("name", ROWS)
def test_row(workshop: PlatformWorkshop, name: str) -> None:
    with workshop.cluster(Setup(tls="mutual")) as cluster, workshop.real.launcher.scope():
        cell = Cell(cluster, ROWS[name].commands, {})
        ROWS[name].run(cell)
    assert cell.not_run == set()
