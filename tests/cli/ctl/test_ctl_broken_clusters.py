"""Every command, on a broken cluster: trioetcd's on trioetcd, compared with etcdctl 3.7's on etcd 3.7.

Standard output, standard error and the exit status must be equal, except as listed in `VARYING`, `expected_from` and
docs/DIFFERENCES.md. Most commands do not depend on each other, so that their timeouts can overlap.
"""

import base64
import hmac
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.harness.calls import call, make_leader, status, wait_for
from tests.harness.programs import program
from tests.harness.servers import Server, cluster_of, running
from tests.third_party.etcdctl import HIDDEN, commands_of

pytestmark = pytest.mark.process

SECONDS_MAX = 120.0
WAITING_SECONDS = 3.0
"""How long a command that is expected to wait forever is observed."""

PER_ENDPOINT = (
    "endpoint status",
    "endpoint hashkv",
    "defrag",
    "endpoint health",
    "endpoint health --cluster",
    "move-leader 1",
)
SAVE, MIRROR = "snapshot save saved --endpoints=$LAST", "make-mirror $LAST --rev=2 --dest-prefix=copy/"
PASSWD = "user passwd kept --interactive=false"
LOCAL = (
    *(SAVE, "get key --consistency=s", "member list --consistency=s", "lease list", "version"),
    "member add new --peer-urls=$PEER",
)
"""These get a response without a quorum."""
UNBOUNDED = (
    *("txn", "lock name true", "elect name me", "lease timetolive 2"),
    *("check perf --prefix=key", "check datascale --prefix=key"),
    *("user add new:pw", "user delete deleted", "user get kept", "user list", PASSWD),
    *("user grant-role changed kept", "user revoke-role changed none"),
    *("role add new", "role delete deleted", "role get kept", "role list"),
    *("role grant-permission changed read key", "role revoke-permission changed none"),
)
"""etcdctl has no timeout for these."""
REPLICATED = (
    *("get key", "put other value", "del deleted", "compaction 3", "watch key --rev=5 -- false", MIRROR),
    *("lease grant 600", "lease revoke 1", "lease keep-alive 2 --once"),
    *("member list", "member remove 1", "member promote 1", "member update 1 --peer-urls=http://127.0.0.1:1"),
    *("alarm list", "downgrade validate 1.0", "downgrade enable 1.0", "downgrade cancel"),
    *("auth status", "auth enable", "auth disable"),
)
ALL = (*PER_ENDPOINT, *LOCAL, *UNBOUNDED, *REPLICATED, "alarm disarm")
FIRST = (*PER_ENDPOINT, "lease list", "user list", "role list", "auth status")
"""Other commands would change what these print, or compete with their short timeouts."""
INPUT = {"txn": "\nput written value\n\n\n", PASSWD: "new\n"}

TIMED_OUT = (
    r"(context deadline exceeded|rpc error: code = DeadlineExceeded|etcdserver: no leader|etcdserver: request timed out"
    r"|no response within|no endpoint could serve the request).*"
)
VARYING = (
    # Wording that differs on purpose: trioetcd names the cause or the remedy.
    (TIMED_OUT, "UNAVAILABLE"),
    (r"rpc error: code = Unauthenticated desc = ", ""),
    (r"(?<=has been compacted): cannot resume .*", ""),
    (r"prefix .key. has keys\. Delete with .*", "PREFIX IN USE"),
    (r'command \["false"\] error \(exit status 1\)|Error: command false failed: exit status 1', "COMMAND FAILED"),
    # Both servers give either reason, depending on how long their peers have been connected or silent.
    (r"etcdserver: (unhealthy cluster|Peer URLs already exists)", "NOT ADDED"),
    (r"^(127[\d.:]+, )(\w+, 3\.7.*|\d+, \d+)$", r"\1STATUS"),  # sizes, Raft indexes and hashes
    (r"remaining\(\d+s\)|memberID:\d+|name/\w+", "VARIES"),
    *HIDDEN,
)
VERSION_DETAILS = ("trioetcd Version:", "etcd Version:", "API Version:", "Python Version:", "OS/Arch:")


class Outcome(NamedTuple):
    """`status` is None if the command was still waiting."""

    status: int | None
    stdout: list[str]
    stderr: list[str]


def expected_from(theirs: Outcome, state: str, line: str) -> Outcome:
    """Return what trioetcd does where etcdctl does `theirs`. This lists the intended differences."""
    if state == "no_quorum" and line in (*UNBOUNDED, MIRROR):  # etcdctl waits, or mirrors a member without a leader
        assert theirs.status == (1 if line == MIRROR else None)
        return Outcome(2 if line.startswith("lease") else 1, [], ["Error: UNAVAILABLE"])
    if (state, line) == ("no_quorum", "downgrade cancel"):
        # etcd only logs this failure, so etcdctl reports success if the server notices the deadline first.
        return Outcome(1, [], ["Error: UNAVAILABLE"])
    if state in ("one_down", "one_frozen") and line == "move-leader 1":  # etcdctl stops at that member
        return theirs._replace(stderr=["Error: etcdserver: bad leader transferee"])
    if (state, line) == ("no_quorum", SAVE):
        return theirs._replace(stderr=["Warning: the member has no leader, so it may lack the latest writes"])
    if (state, line) == ("expired_token", MIRROR):  # etcdctl prints "Error: <nil>"
        return theirs._replace(stderr=["Error: etcdserver: user name is empty"])  # the destination gets no token
    if line == PASSWD and theirs.status == 0:
        reason = "etcdserver: authentication is not enabled"
        warning = f"Warning: the password was not tested ({reason}). It has no effect on a --no-password user."
        return theirs._replace(stderr=[warning])
    return theirs


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def fill(server: Server) -> None:
    def post(path: str, **body: object) -> None:
        call(server, f"/v3/{path}", body, seconds_max=SECONDS_MAX)

    for key in ("deleted", "other", "other", "key"):
        post("kv/put", key=encoded(key), value=encoded("value"))
    post("kv/compaction", revision=4)
    for lease in (1, 2):
        post("lease/grant", ID=lease, TTL=600)
    for name in ("kept", "changed", "deleted"):
        post("auth/user/add", name=name, password="pw")
        post("auth/role/add", name=name)


def one_down(servers: list[Server]) -> None:
    servers[0].kill()


def one_frozen(servers: list[Server]) -> None:
    os.kill(servers[0].pid, signal.SIGSTOP)


def no_quorum(servers: list[Server]) -> None:
    for server in servers[:2]:
        server.kill()
    wait_for(lambda: "leader" not in status(servers[2]) or None, "no leader", seconds_max=SECONDS_MAX, every=0.1)


def alarm(servers: list[Server]) -> None:
    member = status(servers[0])["header"]["member_id"]
    call(servers[0], "/v3/maintenance/alarm", {"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": member})


def expired_token(servers: list[Server]) -> None:
    call(servers[0], "/v3/auth/user/add", {"name": "root", "password": "pw"})
    call(servers[0], "/v3/auth/role/add", {"name": "root"})
    call(servers[0], "/v3/auth/user/grant", {"user": "root", "role": "root"})
    call(servers[0], "/v3/auth/enable", {})


def token_of_1970(key: bytes) -> str:
    def part(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    claims = ({"alg": "HS256", "typ": "JWT"}, {"username": "root", "revision": 1000, "exp": 1})
    signed = ".".join(part(json.dumps(one).encode()) for one in claims)
    return f"{signed}.{part(hmac.digest(key, signed.encode(), 'sha256'))}"


def observe(command: list[str], line: str, servers: list[Server], variables: dict[str, str], seconds: float) -> Outcome:
    endpoints = [f"127.0.0.1:{server.client_port}" for server in servers]
    words = shlex.split(
        line.replace("$LAST", endpoints[-1]).replace("$PEER", f"http://127.0.0.1:{servers[-1].peer_port}")
    )
    if "--endpoints" not in line:
        variables = variables | {"ETCDCTL_ENDPOINTS": ",".join(endpoints)}
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [*command, *words], stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=variables, cwd=servers[0].directory
    ) as process:
        killer = threading.Timer(seconds, process.kill)
        killer.start()
        first = ""
        if words[0] == "elect":  # it leads until it is interrupted
            first = process.stdout.readline() + process.stdout.readline()
            if first:
                process.terminate()
        stdout, stderr = process.communicate(INPUT.get(line, ""))
        killer.cancel()
    code = None if process.returncode == -signal.SIGKILL else process.returncode
    return Outcome(code, comparable(first + stdout), comparable(stderr))


def comparable(text: str) -> list[str]:
    """Return the lines without etcdctl's log and our version details, sorted because members come in any order."""
    lines = [line for line in text.splitlines() if not line.startswith(('{"level"', *VERSION_DETAILS))]
    for pattern, replacement in VARYING:
        lines = [re.sub(pattern, replacement, line) for line in lines]
    return sorted(lines)


@pytest.mark.parametrize("damage", [one_down, one_frozen, no_quorum, alarm, expired_token])
def test_commands_report_a_broken_cluster_as_etcdctl_does(
    tmp_path: Path, damage: Callable[[list[Server]], None]
) -> None:
    key = tmp_path / "jwt.key"
    key.write_text("0123456789abcdef" * 4)
    flags = ["--bcrypt-cost=4", f"--auth-token=jwt,priv-key={key},sign-method=HS256"]
    count = 1 if damage in (alarm, expired_token) else 3
    theirs = cluster_of("newest-etcd", tmp_path / "etcd", count=count, extra=flags)
    ours = cluster_of("trioetcd", tmp_path / "ours", count=count, extra=[*flags, "--quota-alarm-auto-disarm=false"])
    sides = [([str(program("etcdctl"))], theirs), ([sys.executable, "-m", "trioetcd"], ours)]

    def outcome(line: str, side: int) -> Outcome:
        timeout = "5s" if line in PER_ENDPOINT else "1s" if damage is no_quorum and line not in LOCAL else "1m"
        variables = {"PATH": os.environ["PATH"], "ETCDCTL_COMMAND_TIMEOUT": timeout}
        if damage is expired_token:
            variables["ETCDCTL_AUTH_JWT_TOKEN"] = token_of_1970(key.read_bytes())
        seconds = WAITING_SECONDS if damage is no_quorum and line in UNBOUNDED and side == 0 else SECONDS_MAX
        return observe(sides[side][0], line, sides[side][1], variables, seconds)

    found = {}
    with running(*theirs, *ours), ExitStack() as stack, ThreadPoolExecutor(16) as pool:
        for servers in (theirs, ours):
            stack.callback(servers[0].kill)  # a frozen process does not handle SIGTERM
            make_leader(servers[-1], servers)
            fill(servers[-1])
            damage(servers)
        for lines in (FIRST, [one for one in ALL[:-1] if one not in FIRST], ALL[-1:]):
            started = {line: [pool.submit(outcome, line, side) for side in (0, 1)] for line in lines}
            found |= {line: tuple(one.result() for one in pair) for line, pair in started.items()}
    compared = {line: (expected_from(pair[0], damage.__name__, line), pair[1]) for line, pair in found.items()}
    assert [f"{line}: expected {one}, got {other}" for line, (one, other) in compared.items() if one != other] == []
    assert found["endpoint health"][0].status == 1, "the cluster must be broken"


def test_every_command_of_etcdctl_is_compared() -> None:
    assert [name for name in commands_of(program("etcdctl")) if not any(one.startswith(name) for one in ALL)] == []
