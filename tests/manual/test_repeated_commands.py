"""The manual's commands do no harm when they run a second time, or when one line of a block fails.

Unlike `Page.run`, a reader's shell continues after an error.
"""

import pytest

from tests.manual.page import Page
from trioetcd.api import messages as m
from trioetcd.client import PermissionDenied
from trioetcd.client.blocking import connect
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.process


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.fixture
def page(tmp_path, etcd):
    page = Page("RECOVERY.md", tmp_path)
    page.environment["ETCDCTL_ENDPOINTS"] = etcd.endpoints[0]
    return page


def paste(page, block, *, before=""):
    return page.run(f"set +e\n{before}\n{block}\ntrue")


def block_with(page, text, heading, of=""):
    (block,) = (one for one in page.blocks(heading, of) if text in one)
    return block


@pytest.mark.parametrize(
    ("of", "heading", "file"),
    [
        ("TUTORIAL.md", "3. Create certificates", "certs/root.password"),
        ("SECURITY.md", "Authentication from the first request", "root.password"),
    ],
)
def test_a_second_run_keeps_the_root_password(page, of, heading, file):
    block = block_with(page, "umask", heading, of)
    paste(page, block, before="trioetcd() { mkdir -p certs; }")
    first = (page.folder / file).read_text()
    paste(page, block, before="trioetcd() { :; }")
    assert (page.folder / file).read_text() == first != ""


def test_authentication_is_not_enabled_with_an_unknown_password(page, etcd):
    block = block_with(page, "auth enable", "Turning on authentication", "SECURITY.md")
    with etcd.connect() as client:
        client.call(m.AuthUserAddRequest(name="root", password="forgotten"))
        paste(page, block)
        assert client.get("key").count == 0


def test_the_documented_user_can_use_only_its_prefix(page, etcd):
    page.run("".join(page.blocks("Turning on authentication", "SECURITY.md")))
    with connect(etcd.endpoints, credentials=("web", "choose-another")) as client:
        client.put("app/key", "value")
        with pytest.raises(PermissionDenied):
            client.put("other/key", "value")


@pytest.mark.parametrize("step", ["trioetcd export", "etcdctl get"])
def test_keys_are_not_imported_after_a_failed_copy(page, step):
    block = block_with(page, step, "Copying keys", "MIGRATION.md")
    stand_ins = 'etcdctl() { false; }; trioetcd() { [ "$1" = import ] && echo imported; }'
    assert paste(page, block, before=stand_ins) == ""


def test_a_failed_export_does_not_import_the_file_of_an_earlier_accident(page, etcd):
    block = block_with(page, "--prefix app/ --endpoints", "Keys were deleted")
    with etcd.connect() as client:
        client.put("app/obsolete")
        page.run("trioetcd export before.jsonl")
        client.delete("app/obsolete")
        paste(page, block)  # the temporary member is not running
        assert client.get("app/obsolete").count == 0


def test_every_corrupt_member_is_found(page):
    block = block_with(page, "alarm list", "The members' data differs")
    with MemoryServer(3) as etcd, etcd.connect() as client:
        page.environment["ETCDCTL_ENDPOINTS"] = etcd.endpoints[0]
        corrupt = client.member_list().members[:2]
        for member in corrupt:
            client.call(m.AlarmRequest(action=m.AlarmAction.ACTIVATE, memberID=member.ID, alarm=m.AlarmType.CORRUPT))
        assert {line.split(", ")[2] for line in paste(page, block).splitlines()} == {one.name for one in corrupt}


def test_a_failed_snapshot_keeps_the_previous_one(page):
    block = block_with(page, "snapshot save", "Maintaining the StatefulSet", "CONTAINERS.md")
    (page.folder / "backup.snap").write_text("previous")
    paste(page, block.replace("contrib/kubernetes/members.sh", "false"))
    assert (page.folder / "backup.snap").read_text() == "previous"
    paste(page, block.replace("contrib/kubernetes/members.sh", "echo"))
    assert "snapshot save" in (page.folder / "backup.snap").read_text()


def test_a_failed_snapshot_is_not_followed_by_decrypting_the_previous_one(page):
    block = block_with(page, "snapshot save", "S3 and encryption", "BACKUP.md")
    assert paste(page, block, before="trioetcd() { false; }; age() { echo decrypted; }") == ""


def test_the_tutorial_installs_the_wheel_that_it_has_just_built(page):
    block = block_with(page, "pip wheel", "2. Install", "TUTORIAL.md").replace("build/bin/pip", "pip")
    before = "touch -t 200101010000 trioetcd-9.whl; python3.14() { :; }; pip() { touch trioetcd-10.whl; }"
    assert paste(page, f'{block}echo "$PACKAGE"', before=before) == "trioetcd-10.whl\n"


def test_repeating_the_tutorials_choice_of_a_new_host_does_not_make_it_the_old_one(page):
    block = block_with(page, "OLD=", "11. Replace a host", "TUTORIAL.md")
    before = "HOST3=10.0.0.3; ssh() { :; }; trioetcd() { :; }"
    assert paste(page, f'{block}{block}echo "$OLD"', before=before) == "10.0.0.3\n"
