"""A real firewall drops the packets to one member's peer port, in a network namespace of the test."""

import subprocess
import time
from pathlib import Path

import pytest

from tests.harness.namespaces import pod_network
from tests.harness.servers import cluster_of, running
from tests.harness.tiers import require
from trioetcd.client.blocking import connect

pytestmark = pytest.mark.process


def test_a_member_whose_peer_port_is_blocked_logs_the_cause_and_serves_again(tmp_path: Path) -> None:
    nft = require("nft")
    with pod_network():
        members = cluster_of("trioetcd", tmp_path, count=3)
        with running(*members), connect([members[0].client_url]) as client:
            client.put("before", "x")
            (peer_url,) = next(
                one.peerURLs for one in client.member_list().members if members[0].client_url in one.clientURLs
            )
            rule = f"type filter hook input priority 0; tcp dport {peer_url.rpartition(':')[2]} drop;"
            subprocess.run([nft, "-f", "-"], input=f"table ip t {{ chain c {{ {rule} }}; }}\n", text=True, check=True)
            deadline = time.monotonic() + 60
            while members[0].log_tail(1000).count("a peer cannot connect to this member") < 2:
                assert time.monotonic() < deadline, members[0].log_tail()
                time.sleep(0.5)
            client.put("after", "x")
            assert client.get_value("after") == b"x"
