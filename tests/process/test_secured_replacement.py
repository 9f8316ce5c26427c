"""A new host that has the tutorial's environment file joins a cluster with mutual TLS and authentication."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.manual.page import Page

pytestmark = pytest.mark.process

OLD_PEER, NEW_PEER = "https://127.0.0.1:22380", "https://127.0.0.1:32380"
FILES = "--cacert certs/ca.pem --cert certs/root.pem --key certs/root.key"
AS_ROOT = f"ETCDCTL_ENDPOINTS=https://127.0.0.1:22379 trioetcd --command-timeout 60s {FILES}"
AT_NEW = AS_ROOT.replace(":22379", ":32379")


def environment(name: str, peer_url: str) -> str:
    """Return an `env` command. As in a copied file, the initial cluster lists only the first member."""
    client_url = peer_url.replace("2380", "2379")
    files = {"CERT_FILE": "certs/member.pem", "KEY_FILE": "certs/member.key", "TRUSTED_CA_FILE": "certs/ca.pem"}
    settings = {
        **{f"TRIOETCD_{key}_CLIENT_URLS": client_url for key in ("LISTEN", "ADVERTISE")},
        **{f"ETCD_{side}{key}": file for side in ("", "PEER_") for key, file in files.items()},
        "TRIOETCD_LISTEN_PEER_URLS": peer_url,
        "ETCD_NAME": name,
        "ETCD_DATA_DIR": name,
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": peer_url,
        "ETCD_INITIAL_CLUSTER": f"old={OLD_PEER}",
        "ETCD_CLIENT_CERT_AUTH": "true",
        "ETCD_PEER_CERT_ALLOWED_CN": "trioetcd-member",
    }
    return shlex.join(["env", *(f"{key}={value}" for key, value in settings.items())])


NEW_HOST = environment("new", NEW_PEER)


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Page]:
    page = Page("OPERATING.md", tmp_path)
    try:
        page.run("trioetcd cert ca; trioetcd cert member 127.0.0.1 --name member; trioetcd cert client root")
        page.start(page.here(f"{environment('old', OLD_PEER)} trioetcd serve --name old"))
        page.run(page.here(f"until {AS_ROOT} put kept yes; do sleep 0.2; done; {AS_ROOT} user add root --no-password"))
        yield page
    finally:
        page.stop_all()


def voters(page: Page, client: str = AS_ROOT) -> list[str]:
    return sorted(
        re.findall(r", started, (.+?), .*, false$", page.run(page.here(f"{client} member list")), re.MULTILINE)
    )


@pytest.mark.parametrize("form", ["command", "variables"])
def test_what_member_replace_prints_starts_the_new_member_without_a_user(page: Page, form: str) -> None:
    page.run(page.here(f"{AS_ROOT} auth enable"))
    replacing = page.talk(page.here(f"env {AS_ROOT} member replace old {NEW_PEER}"))
    assert replacing.stdout is not None
    printed = []
    while "old start command" not in (line := next(replacing.stdout)):
        printed.append(line.strip())
    (command,) = (line for line in printed if line.startswith("trioetcd "))
    variables = " ".join(line for line in printed if line.startswith("ETCD_"))
    name = page.start(f"{page.here(NEW_HOST)} {command if form == 'command' else f'{variables} trioetcd serve'}")
    page.wait_for(lambda: replacing.poll() is not None or page.members[name].poll() is not None, "the replacement")
    assert replacing.poll() == 0, page.logs()
    page.members["old"].wait(60)
    assert voters(page, AT_NEW) == ["127.0.0.1"]
    assert page.run(page.here(f"{AT_NEW} get kept --print-value-only")) == "yes\n"


def test_join_ignores_the_initial_cluster_and_uses_the_members_certificate(page: Page) -> None:
    page.start(page.here(f"{NEW_HOST} trioetcd join https://127.0.0.1:22379"))
    page.wait_for(lambda: page.members["default"].poll() is not None or len(voters(page)) == 2, "the new voter")
    assert voters(page) == ["new", "old"], page.logs()


def test_join_names_the_credentials_that_authentication_requires(page: Page) -> None:
    page.run(page.here(f"{AS_ROOT} auth enable"))
    join = page.here(f"{NEW_HOST} trioetcd join https://127.0.0.1:22379")
    assert "or the --cacert, --cert and --key of a user with the root role" in page.run(f"! {join} 2>&1")
    page.start(f"{join} {FILES}")
    page.wait_for(lambda: len(voters(page)) == 2, "the new voter")
