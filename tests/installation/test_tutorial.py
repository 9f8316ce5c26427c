"""Runs docs/TUTORIAL.md on four hosts; `hosts` lists the stand-ins. These tests need root and a package index."""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from tests.frontend.ui.browser import Identity, browsing, chromium
from tests.harness.installs import prometheus_package, python
from tests.harness.namespaces import require_namespaces
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import require
from tests.installation.hosts import ADDRESSES, PYTHON_VERSION, SHARED, Session, four_hosts
from trioetcd import __version__

pytestmark = [pytest.mark.process, pytest.mark.timeout(1200)]

SDIST = f"trioetcd-{__version__}.tar.gz"
PROGRAM_OUTPUT = "b'hello'\nother/ is not allowed\n"


def blocks(name: str = "TUTORIAL.md") -> Iterator[str]:
    page = (REPOSITORY / "docs" / name).read_text()
    for number, address in enumerate(ADDRESSES, 1):
        page = page.replace(f"=10.0.0.{number}\n", f"={address}\n")
    return iter(re.findall(r"^```sh\n(.*?)^```$", page, re.MULTILINE | re.DOTALL))


@pytest.fixture(scope="module")
def downloads(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The source distribution, and wheels of everything that building and installing it needs."""
    require_namespaces()
    for program in ("curl", "useradd", "nsenter"):
        require(program)
    folder = tmp_path_factory.mktemp("downloads")
    build = ["uv", "--no-python-downloads", "build", "--quiet", "--sdist", "--python", sys.executable]
    subprocess.run([sys.executable, "-m", *build, "--out-dir", folder, REPOSITORY], check=True)
    pip = [
        "pip",
        "--python",
        python(PYTHON_VERSION),
        "download",
        "--quiet",
        "--constraint",
        REPOSITORY / "constraints.txt",
    ]
    subprocess.run([sys.executable, "-m", *pip, "--dest", folder / "wheels", folder / SDIST, "hatchling"], check=True)
    (folder / "wheels" / SDIST).unlink(missing_ok=True)
    return folder


@pytest.fixture
def reader(downloads: Path, tmp_path: Path) -> Iterator[Session]:
    """A shell in the unpacked source distribution, which stands in for the clone."""
    shutil.copytree(downloads, tmp_path, dirs_exist_ok=True)
    prefix = subprocess.check_output([python(PYTHON_VERSION), "-c", "import sys; print(sys.base_prefix)"], text=True)
    with four_hosts(tmp_path, prefix.strip()) as session:
        session.run(f"tar -xf {SHARED / SDIST} && cd trioetcd-{__version__}")
        session.run("test -s contrib/install-python.sh && : > contrib/install-python.sh")  # the hosts have no internet
        yield session


def follow_until_the_program_runs(reader: Session, steps: Iterator[str], *, instead_of_building: str = "") -> str:
    """Run steps 1 to 6, and return the first status table."""
    step_one = next(steps) + next(steps)
    for directory in (".", ".", "~", "~/cluster/source"):  # the step may be repeated anywhere
        assert reader.run(f"cd {directory}\n{step_one}").count("is ready") == 3
        reader.run('test -f "$SOURCE/pyproject.toml"')
    reader.run(next(steps))
    building = next(steps)
    reader.run(instead_of_building or building)
    assert reader.run(next(steps)).count(__version__) == 3
    assert reader.run(next(steps)).count("trioetcd-member") == 3
    for _ in ("certificates", "settings", "start"):
        reader.run(next(steps))
    status = reader.run(next(steps))
    assert [row["IS LEADER"] for row in rows(status)].count("true") == 1
    assert "Authentication Status: true" in reader.run("trioetcd auth status")
    reader.run(next(steps))
    assert reader.run("trioetcd user list").split() == ["app", "backup", "root"]
    assert reader.run(next(steps)) == PROGRAM_OUTPUT
    return status


def rows(table: str) -> list[dict[str, str]]:
    head, *cells = ([cell.strip() for cell in line.split("│")] for line in table.splitlines() if "│" in line)
    assert len(cells) == 3
    return [dict(zip(head, row, strict=True)) for row in cells]


async def open_the_dashboard(browser: str, profile: Path, identity: Identity) -> None:
    (url,) = re.findall(r"open (https://\S+/ui)", (REPOSITORY / "docs" / "TUTORIAL.md").read_text())
    async with browsing(browser, profile, identity) as page:
        await page.look()
        await page.open(url)
        await page.wait("document.querySelector('#state').textContent === 'All 3 members are up'")
        await page.click("document.querySelector('nav a[href=\"#/keys\"]')")
        await page.click("[...document.querySelectorAll('.keys a')].find(a => a.textContent.startsWith('app/'))")
        await page.wait("document.querySelector('.keys').textContent.includes('hello')")


def replace_a_host(reader: Session, steps: Iterator[str]) -> None:
    """Run step 11."""
    reader.run(next(steps))
    _, _, apt, build, install, _, certificates, settings, *_ = blocks()
    for block in (apt, build, install, certificates, settings):
        reader.run(block)
    read_the_output = "until grep -qs 'old start command' replace.log; do kill -0 $!; sleep 0.2; done\n"
    assert "is a voter\nremoved" in reader.run(next(steps) + read_the_output + next(steps))
    output = reader.run(next(steps))
    assert [row["ENDPOINT"] for row in rows(output)] == [f"https://{ADDRESSES[n]}:2379" for n in (0, 1, 3)]
    assert output.endswith(PROGRAM_OUTPUT)
    reader.run(next(steps))
    # Neither environment file lists the current members.
    reader.run("for HOST in $HOST3 $HOST1; do ssh $HOST sudo systemctl restart trioetcd </dev/null; done")
    members = reader.run("trioetcd member list")
    assert sorted(re.findall(r", started, (.+?), .*, false\n", members)) == [ADDRESSES[n] for n in (0, 1, 3)]
    assert ADDRESSES[2] not in members + reader.run("cat /etc/default/trioetcd-backup /etc/prometheus/prometheus.yml")
    reader.repeat(
        f"""promtool query instant http://127.0.0.1:9090 'up{{instance="{ADDRESSES[3]}:2381"}}'""", {"=> 1": 1}
    )


def restore_a_snapshot(reader: Session) -> None:
    """Follow RECOVERY.md, although the settings of two hosts still list the replaced one."""
    (restore,) = (block for block in blocks("RECOVERY.md") if "$HOSTS" in block)
    assert restore.count("ssh $HOST") == 3
    reader.run(
        "sudo systemctl stop trioetcd-backup; trioetcd snapshot save backup.snap; trioetcd put app/greeting lost"
    )
    assert reader.run(restore).count("At its next start") == 3
    reader.repeat("trioetcd endpoint health 2>&1", {"is healthy": 3})
    assert reader.run("trioetcd get app/greeting --print-value-only") == "hello\n"
    members = reader.run("trioetcd member list")
    assert sorted(re.findall(r", started, (.+?), .*, false\n", members)) == [ADDRESSES[n] for n in (0, 1, 3)]


def test_the_tutorial_works_as_written(reader: Session, tmp_path: Path, prometheus: Path) -> None:
    shutil.copytree(prometheus, tmp_path / "prometheus", symlinks=True, ignore=shutil.ignore_patterns("*.deb", "share"))
    steps, browser = blocks(), chromium()
    before = rows(follow_until_the_program_runs(reader, steps))
    reader.run(next(steps))
    reader.repeat(next(steps), {})
    assert "1 key unchanged" in reader.run(next(steps))
    reader.run(next(steps))
    reader.repeat(next(steps), {"=> 1": 4})
    killed = reader.run(next(steps))
    assert killed.endswith(PROGRAM_OUTPUT)
    after = rows(reader.repeat(next(steps), {"https://": 3}))
    (leader,) = (row["ENDPOINT"] for row in after if row["IS LEADER"] == "true")
    assert re.findall(r"Killing (\S+)", killed)[0] not in leader
    assert int(after[0]["RAFT TERM"]) > int(before[0]["RAFT TERM"])

    (password,) = re.findall(r"Password: (\S+)", reader.run(next(steps)))
    reader.run(f"sudo cp certs/root.p12 certs/ca.pem {SHARED}")
    with reader.tunnel():
        identity = Identity(tmp_path / "ca.pem", tmp_path / "root.p12", password)
        trio.run(open_the_dashboard, browser, tmp_path / "profile", identity)

    replace_a_host(reader, steps)
    assert next(steps, None) is None

    peer_port = "curl -sS --cacert certs/ca.pem --cert certs/{0}.pem --key certs/{0}.key https://$HOST2:2380/version"
    assert "etcdserver" in reader.run(peer_port.format("$HOST1"))
    assert reader.run(peer_port.format("app")).startswith("the certificate is not admitted at the peer port")
    assert "Permission denied" in reader.attempt("cat /etc/trioetcd/member.key").stderr

    reader.run("trioetcd cert renew --days 20\n" + next(block for block in blocks("TLS.md") if "$HOSTS" in block))
    soon = 'trioetcd_certificate_lifetime_seconds{kind="certificate",endpoint="peer"} < 21 * 86400'
    reader.repeat(f"promtool query instant http://127.0.0.1:9090 '{soon}'", {"=>": 3})
    assert "=>" not in reader.run("""promtool query instant http://127.0.0.1:9090 'ALERTS{alertstate="firing"}'""")
    restore_a_snapshot(reader)


def test_the_source_distribution_runs_the_tutorials_cluster(reader: Session) -> None:
    follow_until_the_program_runs(reader, blocks(), instead_of_building=f"cp {SHARED / SDIST} . && PACKAGE={SDIST}")


@pytest.fixture(scope="module")
def prometheus() -> Path:
    """Has module scope so that it is downloaded before the test enters its network namespace."""
    return prometheus_package()
