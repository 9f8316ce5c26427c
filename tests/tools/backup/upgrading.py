"""Records and checks a backup, with the `backup run` of any release."""

import json
import os
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

from click.testing import CliRunner

from tests.harness.calls import wait_for
from tests.harness.servers import Server
from tests.tools.backup.backups import hash_of
from trioetcd.api import messages as m
from trioetcd.cli.backup.commands import backup
from trioetcd.client import blocking


@dataclass
class Backup:
    location: str
    folder: Path
    recipient: str | None = None
    """The public key of `folder`/key, if the backup is encrypted."""
    hashes: dict[int, int] = field(default_factory=dict)
    """The source's hash at each revision."""

    @property
    def read_flags(self) -> list[str]:
        return [f"--identity={self.folder / 'key'}"] if self.recipient else []

    def run(self, command: str, *arguments: str, code: int | None = 0, has_key: bool = True) -> str:
        words = [command, self.location, *arguments, *(self.read_flags if has_key else ())]
        result = CliRunner().invoke(backup, words, catch_exceptions=False)
        assert code in (None, result.exit_code), result.output
        return result.output

    def check(self) -> None:
        last, restored = max(self.hashes), self.folder / "restored.snap"
        assert f" to {last}, " in self.run("list").splitlines()[-1]
        assert "or replaced" not in self.run("verify", "--max-age=1h")
        rows = [json.loads(line) for line in self.run("log", "-w=json").splitlines() if line.startswith("{")]
        assert {row["revision"] for row in rows} >= {last - 1, last}
        for flags, revision in (([], last), ([f"--revision={last - 1}"], last - 1), (["--revision=3"], 3)):
            self.run("restore", str(restored), *flags)
            assert hash_of(restored) == self.hashes[revision]
            restored.unlink()

    def record(self, program: list[str], source: Server) -> None:
        """Back up three writes, and kill the job. It shares the source's wall clock."""
        command = [*program, "backup", "run", self.location, f"--endpoints={source.client_url}"]
        if self.location.startswith("s3:"):
            command.append("--upload-interval=300ms")
        if self.recipient:
            command.append(f"--recipient={self.recipient}")
        with (
            blocking.connect([source.client_url]) as client,
            subprocess.Popen(command, cwd=self.folder, env=os.environ | source.variables) as job,
        ):
            try:
                for _ in range(3):  # the first may be in a snapshot
                    self._write(client)
                wait_for(
                    lambda: "Error" not in self.run("verify", "--max-age=1h", code=None) or None,
                    "a heartbeat",
                    seconds_max=100,
                    every=0.3,
                )
            finally:
                job.kill()

    def _write(self, client: blocking.Client) -> None:
        revision = client.put("k", str(len(self.hashes))).header.revision
        self.hashes[revision] = client.call(m.HashKVRequest()).hash
        wait_for(
            lambda: f" to {revision}, " in self.run("list", code=None) or None, "the backup", seconds_max=100, every=0.3
        )
