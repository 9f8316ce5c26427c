"""Paths of contrib/kubernetes/members.sh that `python -m tests kubelet` does not take, with a stand-in for kubectl."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.harness.servers import REPOSITORY

KUBECTL = """#!/bin/sh
case $* in
  *'{.spec.replicas}') echo 4 ;;
  *'{.spec.template.spec.initContainers}') echo "$INIT_CONTAINERS" ;;
  *MEMBERS*.value}) echo members ;;
  'get pods'*Ready*) echo 'trioetcd-0 True' ;;
  'get pods'*) echo 'trioetcd-0 '; echo "trioetcd-1 $PAUSED_SINCE" ;;
  exec*) cat > /dev/null ;;
  *) echo "$1" >> changes ;;
esac
"""


@pytest.mark.parametrize(
    ("init_containers", "paused_since", "last"),
    [('[{"name":"paused"}]', "", "patch"), ('[{"name":"paused"}]', "noon", "scale"), ("", "", "scale")],
    ids=["after an interrupted add", "while another Pod is paused", "plain"],
)
def test_remove_stops_pausing_new_pods_once_none_is_paused(
    tmp_path: Path, init_containers: str, paused_since: str, last: str
) -> None:
    (tmp_path / "kubectl").write_text(KUBECTL)
    (tmp_path / "kubectl").chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.defpath}", "INIT_CONTAINERS": init_containers, "PAUSED_SINCE": paused_since}
    command = [REPOSITORY / "contrib/kubernetes/members.sh", "remove", "trioetcd-3"]
    subprocess.run(command, env=environment, cwd=tmp_path, check=True)
    assert (tmp_path / "changes").read_text().split()[-1] == last


def test_a_command_keeps_its_temporary_files_on_the_volume(tmp_path: Path) -> None:
    """The copy of an unfinished `undo` would otherwise be lost with the container."""
    kubectl = KUBECTL.replace("exec*) cat > /dev/null", 'exec*) until [ "$1" = -- ]; do shift; done; shift; exec "$@"')
    for name, text in (("kubectl", kubectl), ("trioetcd", '#!/bin/sh\necho "$TMPDIR $ETCDCTL_USER $*"')):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    command = [REPOSITORY / "contrib/kubernetes/members.sh", "ctl", "undo", "17"]
    environment = {"PATH": f"{tmp_path}:{os.defpath}", "ETCDCTL_USER": "root"}
    output = subprocess.check_output(command, env=environment, cwd=tmp_path, text=True)
    assert output == "/var/lib/trioetcd root undo 17\n"


# Like kubectl 1.34 when it misses a deletion, `delete` never returns if it waits. The old Pods stay for one more poll.
RECREATING = """#!/bin/sh
case $* in
  *'{.spec.replicas}') echo 2 ;;
  *eneration}) echo 1 ;;
  'get statefulset'*) echo '[{}]' ;;
  'delete pod'*--wait=false*) echo terminating > state ;;
  'delete pod'*) echo 'this would wait forever' >&2; exit 1 ;;
  'get pods'*metadata.uid*)
    if grep -qs recreated state; then echo new-0 new-1; else echo old-0 old-1; fi
    if [ -e state ]; then echo recreated > state; fi; echo uids >> polls ;;
  'get pods'*) echo paused >> polls; echo 'trioetcd-0 noon'; echo 'trioetcd-1 noon' ;;
esac
"""


def test_pause_waits_for_the_old_pods_by_uid(tmp_path: Path) -> None:
    """An old Pod can be paused too, so its name proves nothing."""
    for name, script in (("kubectl", RECREATING), ("sleep", "#!/bin/sh\n")):
        (tmp_path / name).write_text(script)
        (tmp_path / name).chmod(0o755)
    command = [REPOSITORY / "contrib/kubernetes/members.sh", "pause"]
    subprocess.run(command, env={"PATH": f"{tmp_path}:{os.defpath}"}, cwd=tmp_path, check=True)
    assert (tmp_path / "polls").read_text().split() == [*["uids"] * 4, *["paused"] * 2]


FAILING_RESTORE = """#!/bin/sh
case $* in
  *'{.spec.replicas}') echo 3 ;;
  *MEMBERS*.value}) echo members ;;
  'get pods'*) seq -f 'trioetcd-%g noon' 0 2 ;;
  'exec trioetcd-1'*'trioetcd restore'*) exit 1 ;;
  exec*'trioetcd restore'*) touch "pending-$2" ;;
  exec*'rm -rf /var/lib/trioetcd/data/restore-in-progress') rm -f "pending-$2"; echo "$2" >> cancelled ;;
  *) echo "unexpected: $*" >> cancelled ;;
esac
"""


def test_a_restore_that_fails_in_one_pod_is_cancelled_in_all(tmp_path: Path) -> None:
    (tmp_path / "kubectl").write_text(FAILING_RESTORE)
    (tmp_path / "kubectl").chmod(0o755)
    command = [REPOSITORY / "contrib/kubernetes/members.sh", "restore", __file__]
    assert subprocess.run(command, env={"PATH": f"{tmp_path}:{os.defpath}"}, cwd=tmp_path, check=False).returncode == 1
    assert (tmp_path / "cancelled").read_text().split() == ["trioetcd-0", "trioetcd-1", "trioetcd-2"]
    assert not [*tmp_path.glob("pending-*")]


# Each Pod is a file with its revision and its readiness. A new Pod is ready if it has a quorum, unless it is $BROKEN.
# This has no disruption budget, so `evicted` shows what the script itself decides. `sleep` ends an endless wait.
UPDATING = """#!/bin/sh
case $* in
  *'{.spec.replicas}') echo 3 ;;
  *updateRevision}) echo new ;;
  *initContainers*) ;;
  'get statefulset'*) echo 1 ;;
  'get pods'*revision-hash*) for pod in trioetcd-*; do echo "$pod $(cut -d ' ' -f 1 "$pod")"; done ;;
  'get pods'*)
    [ "$(cat trioetcd-* | grep -c True)" -lt 2 ] ||
      for pod in trioetcd-*; do echo "$pod $(cut -d ' ' -f 2 "$pod")"; done ;;
  create*)
    pod=$(grep -o 'trioetcd-[0-9]'); echo "${pod#*-}" >> evicted
    if [ "$pod" = "$BROKEN" ]; then echo new False; else echo new True; fi > "$pod" ;;
esac
"""
IMPATIENT = '#!/bin/sh\necho >> polls; [ "$(wc -l < polls)" -lt 3 ]\n'


@pytest.mark.parametrize(
    ("pods", "broken", "evicted", "is_finished"),
    [
        pytest.param("old True,old True,old True", "", "210", True, id="plain"),
        pytest.param("old True,old True,old True", "trioetcd-2", "2", False, id="a bad change"),
        pytest.param("old True,old True,new False", "", "", False, id="a bad change, run again"),
        pytest.param("old True,old False,old True", "", "120", True, id="a corrected change"),
        pytest.param("old False,old False,old False", "", "012", True, id="a corrected image"),
    ],
)
def test_update_begins_with_the_unready_pods_and_keeps_the_quorum(
    tmp_path: Path, pods: str, broken: str, evicted: str, *, is_finished: bool
) -> None:
    for name, script in (("kubectl", UPDATING), ("sleep", IMPATIENT)):
        (tmp_path / name).write_text(script)
        (tmp_path / name).chmod(0o755)
    for number, state in enumerate(pods.split(",")):
        (tmp_path / f"trioetcd-{number}").write_text(f"{state}\n")
    (tmp_path / "evicted").touch()
    command = [REPOSITORY / "contrib/kubernetes/members.sh", "update"]
    done = subprocess.run(
        command, env={"PATH": f"{tmp_path}:{os.defpath}", "BROKEN": broken}, cwd=tmp_path, check=False
    )
    assert ((tmp_path / "evicted").read_text().split(), done.returncode == 0) == ([*evicted], is_finished)
