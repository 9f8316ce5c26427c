"""After any one failed query, a command has the right result, or names the error and succeeds when it is repeated."""

import errno
import shutil
import stat
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner, Result
from trio.testing import MockClock

from tests.disk_errors.faults import Failures, Fault, check_each_fault, denied, each_error, each_fault
from tests.disk_errors.members import KEYS, State, serve, write_keys
from tests.tools.backup.backups import Backups, hash_of
from tests.tools.standby.rig import machine_of, open_pair, save_snapshot
from trioetcd.cli import main
from trioetcd.cli.member.local_cluster import configure
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.util.error_groups import leaves

MEMBER = "--name=m0", "--initial-cluster=m0=http://m0:2380", "--initial-advertise-peer-urls=http://m0:2380"


def run(*arguments: object) -> Result:
    return CliRunner().invoke(main, [*map(str, arguments)], catch_exceptions=False)


def run_until_done(fault: Fault, *arguments: object, output: Path | None = None) -> None:
    """A command that has written its `output`, and fails only to remove temporary files, is not repeated."""
    with fault.armed():
        result = run(*arguments)
    if result.exit_code:
        assert fault.text in result.output, result.output
        if output is None or not output.exists():
            result = run(*arguments)
            assert result.exit_code == 0, f"after a retry: {result.output}"


def contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def snapshot(root: Path) -> Path:
    serve(root / "source", write_keys)
    serve(root / "source", lambda client: save_snapshot(client, root / "saved.snap"))
    shutil.rmtree(root / "source")
    return root / "saved.snap"


@each_error
@pytest.mark.parametrize("wal", ["data/member/wal", "wal"])
def test_a_restore(root: Path, snapshot: Path, wal: str, number: int) -> None:
    def check(fault: Fault) -> None:
        directories = f"--data-dir={root / 'data'}", f"--wal-dir={root / wal}"
        run_until_done(fault, "utl", "snapshot", "restore", snapshot, *directories, *MEMBER)
        assert (outcome := serve(root, wal_dir=root / wal)) == State(KEYS), outcome

    check_each_fault(root, number, check)


@each_error
def test_a_restore_never_touches_existing_data(root: Path, snapshot: Path, number: int) -> None:
    serve(root)
    before = contents(root)

    def check(fault: Fault) -> None:
        with fault.armed():
            result = run("utl", "snapshot", "restore", snapshot, f"--data-dir={root / 'data'}", *MEMBER)
        assert (result.exit_code, contents(root)) == (1, before)
        assert fault.text in result.output or "not empty" in result.output

    check_each_fault(root, number, check)


@each_error
def test_an_export_of_a_stopped_member(root: Path, number: int) -> None:
    serve(root, write_keys)
    assert run("utl", "export", root / "data", root / "expected.snap").exit_code == 0

    def check(fault: Fault) -> None:
        run_until_done(fault, "utl", "export", root / "data", root / "saved.snap", output=root / "saved.snap")
        assert hash_of(root / "saved.snap") == hash_of(root / "expected.snap")

    check_each_fault(root, number, check)


@each_error
def test_an_export_never_replaces_a_file(root: Path, snapshot: Path, number: int) -> None:
    (target := root / "precious").write_text("earlier")

    def check(fault: Fault) -> None:
        with fault.armed():
            result = run("utl", "export", snapshot, target)
        assert (result.exit_code, target.read_bytes()) == (1, b"earlier")

    check_each_fault(root, number, check)


@each_error
async def test_a_continuous_backup(autojump_clock: MockClock, root: Path, number: int) -> None:
    """It resumes the first generation, and saves a second one, which is due."""
    async with open_pair(root) as pair:
        backups = Backups(pair)

        def has_new_snapshot() -> bool:
            return not (status := backups.status()).problem and status.snapshot_age_seconds < 50

        async def record() -> None:
            async with backups.recording(snapshot_seconds=60):
                with trio.fail_after(300):
                    while not has_new_snapshot():  # noqa: ASYNC110 # the status can only be polled
                        await trio.sleep(2)

        async def record_despite(fault: Fault) -> None:
            try:
                with fault.armed():
                    await record()
            except* OSError as group:  # the destination could not be opened, which ends `backup run`
                if not all(fault.text in str(error) for error in leaves(group)):
                    raise
                await record()

        async with backups.recording():
            await backups.write(2)
        await pair.source_client.put("later", "new")
        await trio.sleep(60)
        expected = run_to_completion(machine_of(pair.source).store.compaction_hashes.for_revision(0)).hash
        with Failures() as failures:
            for fault in each_fault(root, number):
                with failures.of(fault):
                    await record_despite(fault)
                    assert backups.numbers()[:2] == [1, 2]  # a third follows if the second seemed unreadable
                    backups.generation(2).check_snapshot()
                    assert backups.restored_hash() == expected


@each_error
async def test_a_restore_from_a_continuous_backup(autojump_clock: MockClock, root: Path, number: int) -> None:
    async with open_pair(root) as pair:
        backups = Backups(pair)
        async with backups.recording(snapshot_seconds=1):
            await backups.write(15)
    assert len(backups.numbers()) > 1
    expected = backups.restored_hash()
    backups.output.unlink()

    def check(fault: Fault) -> None:
        run_until_done(fault, "backup", "restore", backups.path, backups.output)
        assert hash_of(backups.output) == expected

    check_each_fault(root, number, check)


def test_a_renewed_certificate_keeps_its_mode_and_its_link(root: Path) -> None:
    for command in (("ca",), ("client", "ann")):
        assert run("cert", *command, "--dir", root).exit_code == 0
    (root / "ann.pem").rename(file := root / "installed")
    (root / "ann.pem").symlink_to(file.name)
    before = file.read_bytes()

    def check(fault: Fault) -> None:
        run_until_done(fault, "cert", "renew", "ann", "--dir", root)
        assert (file.read_bytes() != before, stat.S_IMODE(file.stat().st_mode)) == (True, 0o644)

    check_each_fault(root, errno.EIO, check)


def test_a_cluster_folder_is_never_overwritten(root: Path) -> None:
    with ExitStack() as reserved:
        configure(1, root, {"snapshot-count": "7"}, reserved)
    before = contents(root)

    def check(fault: Fault) -> None:
        with fault.armed(), ExitStack() as reserved, suppress(OSError):
            configure(1, root, {}, reserved)
        assert contents(root) == before

    check_each_fault(root, errno.EIO, check)


def test_a_copied_cluster_folder_never_keeps_the_original_data(root: Path) -> None:
    with ExitStack() as reserved:
        configure(1, root / "original", {}, reserved)
    (root / "original/m1/member/wal").mkdir(parents=True)
    copy = shutil.copytree(root / "original", root / "copy")

    def check(fault: Fault) -> None:
        with ExitStack() as reserved, suppress(OSError):
            with fault.armed():
                configure(1, copy, {}, reserved)
            assert f'data-dir: "{copy / "m1"}"' in (copy / "m1.yaml").read_text()

    check_each_fault(root, errno.EIO, check)
    shutil.copytree(root / "original", other := root / "another copy")
    with denied(root / "original"), ExitStack() as reserved:
        configure(1, other, {}, reserved)
    assert f'data-dir: "{other / "m1"}"' in (other / "m1.yaml").read_text()
