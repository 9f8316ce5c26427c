"""A standby and a backup whose watch is canceled."""

import json
import signal
import subprocess
from contextlib import ExitStack, contextmanager

import pytest
from click.testing import CliRunner

from tests.harness.calls import wait_for
from tests.harness.releases import PREVIOUS, earlier_command, extract_earlier_version
from tests.harness.servers import command_of, lone_member, running
from tests.tools.backup.backups import hash_of
from trioetcd.api import messages as m
from trioetcd.cli import main
from trioetcd.client import blocking

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

GRANT = m.AuthUserGrantRoleRequest(user="copier", role="root")
REVOKE = m.AuthUserRevokeRoleRequest(name="copier", role="root")


def password(text):
    return m.AuthUserChangePasswordRequest(name="copier", password=text)


def run(*words):
    return CliRunner().invoke(main, words, catch_exceptions=False)


@contextmanager
def started(command, log):
    with log.open("w") as file, subprocess.Popen(command, stderr=file, cwd=log.parent) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("release", [PREVIOUS, None])
def test_the_copies_exit_without_access_and_then_continue_without_a_gap(tmp_path, release):
    *program, _ = (
        earlier_command(extract_earlier_version(tmp_path / "old", release)) if release else command_of("trioetcd")
    )
    source = lone_member("trioetcd", tmp_path / "source", extra=["--bcrypt-cost=4"])
    standby = lone_member("trioetcd", tmp_path / "standby")
    standby.use_program([*program, "serve"])
    backups, snapshot, hashes = str(tmp_path / "backups"), str(tmp_path / "source.snap"), {}
    follow = ["standby", "follow", f"--endpoints={standby.client_url}", f"--source-endpoints={source.client_url}"]
    commands = {
        "follow": [*program, *follow, "--user=root:pw", "--source-user=copier:pw"],
        "backup": [*program, "backup", "run", backups, f"--endpoints={source.client_url}", "--user=copier:pw"],
    }

    def write():
        revision = root.put("k", str(len(hashes))).header.revision
        hashes[revision] = root.call(m.HashKVRequest()).hash

    def wait_copied(unless_exited=()):
        def is_copied():
            if any(job.poll() is not None for job in unless_exited):
                return True
            at_standby = copy.get("k", serializable=True).header.revision == max(hashes)
            return (at_standby and f" to {max(hashes)}, " in run("backup", "list", backups).output) or None

        wait_for(is_copied, "both copies", seconds_max=120, every=0.3)

    @contextmanager
    def copying():
        with ExitStack() as stack:
            jobs = [stack.enter_context(started(one, tmp_path / f"{name}.log")) for name, one in commands.items()]
            for _ in range(2):  # the first may be in a snapshot
                write()
                wait_copied()
            yield jobs

    with running(source), blocking.connect([source.client_url], credentials=("root", "pw")) as root:
        for user in ("root", "copier"):
            root.call(m.AuthUserAddRequest(name=user, password="pw"))
            root.call(m.AuthUserGrantRoleRequest(user=user, role="root"))
        root.call(m.AuthEnableRequest())
        assert run("snapshot", "save", snapshot, f"--endpoints={source.client_url}", "--user=root:pw").exit_code == 0
        shared = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise-peer-urls=")
        flags = [part for part in standby.command if part.startswith(shared)]
        subprocess.run([*program, "standby", "init", snapshot, *flags], check=True, cwd=tmp_path)
        with running(standby), blocking.connect([standby.client_url], credentials=("root", "pw")) as copy:
            for loss, remedy in ((REVOKE, GRANT), (password("new"), password("pw"))):
                with copying() as jobs:
                    for job in jobs:
                        job.send_signal(signal.SIGSTOP)
                    root.call(loss)
                    write()
                    root.call(remedy)
                    for job in jobs:
                        job.send_signal(signal.SIGCONT)
                    write()
                    wait_copied(unless_exited=jobs)  # a job may report even a loss that has been remedied
                    root.call(loss)
                    write()
                    assert all(job.wait(120) > 0 for job in jobs)
                for name in commands:
                    cause = "permission denied" if loss is REVOKE else "authentication failed"
                    assert cause in (tmp_path / f"{name}.log").read_text()
                root.call(remedy)
            with copying():
                assert copy.call(m.HashKVRequest()).hash == hashes[max(hashes)]
    logged = [json.loads(line)["revision"] for line in run("backup", "log", backups, "-w=json").stdout.splitlines()]
    assert logged[-len(hashes) + 1 :] == sorted(hashes)[1:]
    assert [one.name for one in (tmp_path / "backups").glob("generation-*")] == ["generation-000001"]
    assert run("backup", "restore", backups, str(tmp_path / "restored.snap")).exit_code == 0
    assert hash_of(tmp_path / "restored.snap") == hashes[max(hashes)]
