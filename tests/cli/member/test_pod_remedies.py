"""A member in a StatefulSet's Pod prints steps that work there. `python -m tests kubelet` follows them."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.servers import REPOSITORY
from trioetcd.cli.files.errors import explained
from trioetcd.cli.member.pod_remedies import adapt_to_pod
from trioetcd.config import how_to_replace
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather
from trioetcd.startup.rules.joining import lost, removed
from trioetcd.startup.rules.marks import explain_stop
from trioetcd.storage.disk.filesystem import DirectoryInUse
from trioetcd.storage.members import Member

POD = {"KUBERNETES_SERVICE_HOST": "10.96.0.1", "POD_NAME": "trioetcd-3", "POD_NAMESPACE": "prod"}
ADD = "`contrib/kubernetes/members.sh --namespace prod add trioetcd-3`"
CONFIG = member_config(gather({"name": "trioetcd-3", "data-dir": "/data"}, {}), has_log=lambda _: False)
MEMBER = Member(0xAB, "trioetcd-3", ("http://trioetcd-3:2380",), (), False)
MARKED = explain_stop(CONFIG, "It lags", is_listed=False)


@pytest.mark.parametrize(
    ("message", "kept"),
    [
        (MARKED, "It lags. This member keeps its data, but does not serve it"),
        (str(removed(CONFIG, MEMBER, [])), "member ab (trioetcd-3) was removed from its cluster []"),
        (str(lost(CONFIG, MEMBER)), "restore its files to --data-dir and --wal-dir"),
        (f"a.wal is damaged. Check the disk; or, {how_to_replace('MEMBER')}", "a.wal is damaged. Check the disk"),
    ],
    ids=["marked", "removed", "lost", "damaged"],
)
def test_steps_that_need_a_host_are_replaced(message: str, kept: str) -> None:
    reason, _, remedy = adapt_to_pod(message, "trioetcd-3", POD).partition(". This member runs in a Pod")
    assert reason.endswith(kept)
    assert ADD in remedy
    assert "`trioetcd " not in reason + remedy


def test_other_messages_and_other_members_are_left_alone() -> None:
    assert adapt_to_pod("cannot start: Address in use", "trioetcd-3", POD) == "cannot start: Address in use"
    message = MARKED
    assert adapt_to_pod(message, "node1", POD) == message
    assert adapt_to_pod(message, "etcd-0", POD | {"POD_NAME": "etcd-0"}) == message  # unknown to members.sh
    assert adapt_to_pod(message, "trioetcd-3", {"KUBERNETES_SERVICE_HOST": "10.96.0.1"}) == message  # a static Pod
    assert adapt_to_pod(message, "trioetcd-3", {"POD_NAME": "trioetcd-3"}) == message


@pytest.mark.process
def test_an_extra_replica_is_not_told_to_take_the_name_of_a_member(tmp_path: Path) -> None:
    flags = ["--name=trioetcd-3", f"--data-dir={tmp_path}", "--initial-cluster=trioetcd-0=http://127.0.0.1:1"]
    command = [sys.executable, "-m", "trioetcd", "serve", *flags]
    done = subprocess.run(command, env=POD, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "set --name" not in done.stderr
    assert ADD.strip("`") in map(str.strip, done.stderr.splitlines())
    assert done.stderr.endswith("\n    contrib/kubernetes/members.sh --namespace prod remove trioetcd-3\n")


def test_an_offline_command_says_how_to_stop_the_first_process_of_a_container() -> None:
    with pytest.raises(Exception, match=r"members\.sh pause POD"), explained():
        raise DirectoryInUse(Path("/data"), "1")
