"""Runs every command in BACKUP.md against real processes."""

import os
import pty
import re
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from tests.harness.installs import conda_program
from tests.harness.object_storage import client_environment, s3_server
from tests.harness.programs import program
from tests.harness.secured import Secured
from tests.harness.servers import REPOSITORY, cluster_of, free_ports, running
from tests.harness.wire import Connection
from tests.manual.page import Page
from tests.tools.standby.deployment import create_members, urls
from trioetcd.api import messages as m
from trioetcd.client import PermissionDenied, blocking

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Page]:
    page = Page("BACKUP.md", tmp_path)
    page.environment["PATH"] = os.pathsep.join((str(tmp_path / ".venv" / "bin"), os.environ["PATH"]))
    yield page
    page.stop_all()


def get(port: int, path: str) -> str:
    try:
        with Connection(("127.0.0.1", port)) as http:
            return http.request("GET", path).body.decode()
    except ConnectionRefusedError:
        return ""


def is_backed_up(port: int, revision: int) -> bool:
    return '"true"' in get(port, "/health") and f"\ntrioetcd_backup_revision {revision}.0\n" in get(port, "/metrics")


def contents(kvs: Sequence[m.KeyValue]) -> list[tuple[bytes, bytes, int]]:
    return [(kv.key, kv.value, kv.lease) for kv in kvs]


def answer(page: Page, command: str, text: bytes, variables: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Run a command whose standard input is a terminal."""
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, text)
        options = {"cwd": page.folder, "env": page.environment | variables, "stdin": terminal, "timeout": 100}
        return subprocess.run(["bash", "-ec", command], capture_output=True, text=True, check=False, **options)
    finally:
        os.close(keyboard)
        os.close(terminal)


def test_documented_commands_repair_and_restore_a_cluster_that_is_secured_as_in_the_tutorial(page: Page) -> None:
    for name in ("age", "age-keygen"):
        (page.folder / ".venv/bin" / name).symlink_to(conda_program(name))
    source = cluster_of("trioetcd", page.folder / "source", count=3)
    restored = cluster_of("trioetcd", page.folder / "new", count=3)
    secured = Secured(page.folder)
    secured.secure([*source, *restored])
    blocks = (
        (record_directory := page.blocks("Backing up to a directory")[0]),
        *(s3_blocks := page.blocks("S3 and encryption")),
        (verify := page.blocks("Verifying")[0]),
        *(finding_blocks := page.blocks("Finding an accident")),
        *(restoring_blocks := page.blocks("Restoring")),
        (restore_prefix := page.blocks("Putting back one prefix")[0]),
        (restore_first := page.blocks("A replaced source")[0]),
    )
    assert len(blocks) == (REPOSITORY / "docs/BACKUP.md").read_text().count("```sh"), "a command is not tested"
    create_key, record, save = s3_blocks
    restore, create_member = restoring_blocks
    list_generations, find_deletion = finding_blocks
    with s3_server(page.folder / "s3", secured) as s3_port:
        (metrics_port,) = free_ports(1)
        page.environment = client_environment(f"https://127.0.0.1:{s3_port}", page.environment)
        page.run(create_key)
        refusal = page.run('! trioetcd backup run unused --recipient "$(tail -n 1 backup.key)" 2>&1')
        (print_public_key,) = re.findall(r"as printed by `(.*)`", refusal)
        page.environment.update(
            secured.variables("backup"),
            SSL_CERT_FILE=str(secured.ca),
            SOURCE=urls(source),
            RECIPIENT=page.run(print_public_key.replace("FILE", "backup.key")).strip(),
            METRICS_URL=f"http://127.0.0.1:{metrics_port}",
        )
        with running(*source):
            secured.enable_auth(source)
            with blocking.connect([one.client_url for one in source], tls=secured.tls()) as client:
                client.put("early", "v")
                local, backup = page.talk(record_directory), page.talk(record)
                page.wait_for(lambda: is_backed_up(metrics_port, 2), "the first snapshot")
                page.wait_for(lambda: any(page.folder.glob("backups/*/snapshot.sha256")), "the local snapshot")
                local.kill()
                assert "Restored revision 2 from generation-000001" in page.run(restore_first)
                for number in range(50):
                    client.put(f"app/{number % 20}", str(number), lease=client.lease_grant(900).ID)
                before = client.get("", prefix=True).kvs
                page.run(f"{save}trioetcd utl snapshot status backup.snap")
                deleted = client.delete("", prefix=True).header.revision
                page.wait_for(lambda: is_backed_up(metrics_port, deleted), "the deletion to be backed up")
                assert f"revisions 2 to {deleted}, " in page.run(list_generations)
                (revision,) = re.findall(r"(\d+) +\S+ +delete +20 keys +app/0 to app/9\n", page.run(find_deletion))
                page.environment["REVISION"] = str(int(revision) - 1)
                backup.kill()
                client.lease_revoke(before[0].lease)
                declined = answer(page, restore_prefix, b"\n", secured.variables("app"))
                assert declined.returncode == 1, declined.stderr
                assert "19 keys to create; 1 key of ended leases, and omitted without" in declined.stdout
                assert client.get("", prefix=True).kvs == []
                assert answer(page, restore_prefix, b"y\n", secured.variables("app")).returncode == 0
                assert contents(client.get("", prefix=True).kvs) == contents(before[1:20])
                with_leases = f"{restore_prefix.strip()} --keep-ended-leases"
                assert answer(page, with_leases, b"y\n", secured.variables("app")).returncode == 0
                assert contents(client.get("", prefix=True).kvs) == contents(before[:20])
            for process in source:
                process.kill()
        report = page.run(verify)
        assert "The hash matches the source's" in report
        assert f"largest deletion: 21 keys at revision {revision}" in report
        page.run(restore)
    create_members(page, create_member, restored, "trioetcd")
    with running(*restored):
        with blocking.connect([one.client_url for one in restored], tls=secured.tls()) as client:
            assert client.get("", prefix=True).kvs == before
            assert len(client.leases().leases) == 50
            assert client.put("k", "v").header.revision > deleted
        with (
            blocking.connect([restored[0].client_url], tls=secured.tls("app")) as app,
            pytest.raises(PermissionDenied),
        ):
            app.get("early")


def test_a_revision_from_before_all_keys_were_deleted_can_be_restored_into_etcd(page: Page) -> None:
    source = cluster_of("newest-etcd", page.folder / "source", count=1)
    (page.folder / ".venv/bin/etcdutl").symlink_to(program("etcdutl"))
    page.environment["SOURCE"] = urls(source)
    with running(*source), blocking.connect([urls(source)]) as client:
        client.put("early", "v")
        (port,) = free_ports(1)
        (record,) = page.blocks("Backing up to a directory")
        backup = page.talk(f"{record.strip()} --listen-metrics-urls http://127.0.0.1:{port}")
        page.wait_for(lambda: is_backed_up(port, 2), "the first snapshot")
        for number in range(50):
            client.put(f"k{number % 20}", "v", lease=client.lease_grant(900).ID)
        before = client.call(m.HashKVRequest())
        client.delete("", prefix=True)
        page.wait_for(lambda: is_backed_up(port, 53), "the deletion to be backed up")
        client.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, 7, m.AlarmType.CORRUPT))
        page.wait_for(lambda: "fenced" in get(port, "/health"), "the health check to report the fence")
        backup.terminate()
        assert backup.wait(30) == 0
    report = page.run("trioetcd backup verify backups --restore")
    assert "largest deletion: 21 keys at revision 53" in report
    page.run("trioetcd backup restore backups final.snap --revision 52")
    create_members(page, page.blocks("Back to etcd", of="MIGRATION.md")[1], source, "etcd")
    with running(*source), blocking.connect([urls(source)]) as client:
        after = client.call(m.HashKVRequest())
        assert (after.hash, after.hash_revision) == (before.hash, 52)
        assert len(client.leases().leases) == 50
