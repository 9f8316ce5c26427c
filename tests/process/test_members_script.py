"""Paths of contrib/kubernetes/members.sh that `python -m tests kubelet` does not take, with a stand-in for kubectl."""

from __future__ import annotations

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
