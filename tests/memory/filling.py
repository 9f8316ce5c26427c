"""Requests that fill real members, and the manual's way back."""

import json
import subprocess
from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import islice
from typing import Any

from tests.harness.calls import call, status, wait_for
from tests.harness.servers import Server, ServerError, http_connection
from tests.manual.page import Page
from tests.memory.members import describe_usage
from tests.memory.workloads import OPERATIONS

SECONDS_MAX = 300


def encoded(data: bytes) -> str:
    return b64encode(data).decode()


def under(prefix: bytes) -> dict[str, Any]:
    """Return the range of a prefix that ends with a slash."""
    return {"key": encoded(prefix), "range_end": encoded(prefix[:-1] + b"0")}


JOBS = under(b"jobs/")


def attempt(member: Server, path: str, body: dict[str, Any]) -> dict[str, Any] | None:
    """Return the response, or None if the member refuses the request for lack of space or memory."""
    try:
        return call(member, path, body, seconds_max=SECONDS_MAX)
    except ServerError as error:
        if "database space exceeded" in str(error) or "too little free memory" in str(error):
            return None
        raise


def puts(prefix: bytes, numbers: Iterable[int], *, key_bytes=32, value_bytes=0, lease=0) -> Iterator[dict[str, Any]]:
    value = encoded(bytes(value_bytes))
    for number in numbers:
        key = prefix + b"%0*d" % (key_bytes - len(prefix), number)
        yield {"request_put": {"key": encoded(key), "value": value, "lease": lease}}


def write(member: Server, operations: Iterator[dict[str, Any]], size: int = OPERATIONS) -> int:
    """Send transactions until one is refused, and return the number of operations that were applied."""
    count = 0
    while (some := [*islice(operations, size)]) and attempt(member, "/v3/kv/txn", {"success": some}):
        count += len(some)
    return count


def metric(member: Server, name: str) -> float:
    with closing(http_connection(member.http_address, tls=None, seconds_max=SECONDS_MAX)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


def fill_to(members: Sequence[Server], percent: int) -> None:
    """Add keys until they take this much of the memory quota of a limit of 256 MiB."""
    missing_bytes = (128 << 20) * percent / 100 - metric(members[0], "trioetcd_memory_charged_bytes")
    keys = range(int(missing_bytes / 1152))
    assert write(members[0], puts(b"fill%d/" % percent, keys, key_bytes=1000)) == len(keys)


def first_events(member: Server, request: dict[str, Any]) -> dict[str, Any]:
    """Return the first response of a watch after its creation."""
    with closing(http_connection(member.http_address, tls=None, seconds_max=SECONDS_MAX)) as connection:
        connection.request("POST", "/v3/watch", json.dumps({"create_request": request}).encode())
        with connection.getresponse() as response:
            assert json.loads(response.readline())["result"]["created"]
            return json.loads(response.readline())["result"]


def revision_of(member: Server) -> int:
    return int(status(member)["header"]["revision"])


def wait_readable(members: Sequence[Server]) -> None:
    """Unlike `Server.wait_ready`, this works during an alarm."""

    def has_read(member: Server) -> dict[str, Any] | None:
        assert member.exit_code() is None, f"{member.name} exited with {member.exit_code()}\n{member.log_tail()}"
        with suppress(OSError, ServerError):  # it is starting
            return call(member, "/v3/kv/range", {"key": "AA=="})
        return None

    for member in members:
        wait_for(lambda member=member: has_read(member), f"{member.name} to read", seconds_max=SECONDS_MAX, every=0.2)


def restart(members: Sequence[Server]) -> None:
    for member in members:
        assert member.exit_code() is None, f"{member.name} exited with {member.exit_code()}\n{member.log_tail()}"
        member.kill()
    for member in members:
        member.spawn()
    wait_readable(members)


def recover(members: Sequence[Server]) -> None:
    """Compact as the manual says, and wait until the alarm has ended by itself."""
    page = Page("LIMITS.md", members[0].directory)
    page.environment["ETCDCTL_ENDPOINTS"] = members[0].client_url
    (commands,) = page.blocks("When the database is full")
    required = "\n".join(line for line in commands.splitlines() if "# optional" not in line)
    subprocess.run(["bash", "-ec", required], env=page.environment, stdout=subprocess.DEVNULL, check=True)
    for member in members:
        member.wait_ready(SECONDS_MAX)
    call(members[0], "/v3/kv/put", {"key": "YQ=="}, seconds_max=SECONDS_MAX)


def check_hashes(members: Sequence[Server]) -> None:
    wait_readable(members)
    request = {"revision": revision_of(members[0])}

    def hash_of(member: Server) -> int | None:
        with suppress(ServerError):  # it is still writing a deletion
            return call(member, "/v3/maintenance/hashkv", request, seconds_max=SECONDS_MAX)["hash"]
        return None

    hashes = {wait_for(lambda one=one: hash_of(one), "a hash", seconds_max=SECONDS_MAX, every=1) for one in members}
    assert len(hashes) == 1, f"the members' hashes differ: {hashes}"


def delete_all(members: list[Server], written: int) -> None:
    response = call(members[0], "/v3/kv/deleterange", JOBS, seconds_max=SECONDS_MAX)
    assert int(response["deleted"]) == written
    watched = first_events(members[-1], JOBS | {"start_revision": response["header"]["revision"]})
    report(f"A watch of their deletion: {watched.get('cancel_reason', 'served')}", members)
    check_recovery(members, "Deleted them at once")


def check_recovery(members: list[Server], step: str) -> None:
    recover(members)
    check_hashes(members)
    report(f"{step}, compacted, and the alarm has ended", members)


def report(step: str, members: list[Server]) -> None:
    assert [member.exit_code() for member in members] == [None] * len(members), f"a member has exited: {step}"
    print(f"{step}; {describe_usage(members)}", flush=True)  # noqa: T201
