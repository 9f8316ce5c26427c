"""What zero, a negative number, the largest 64-bit value and a larger one mean to each flag and argument.

A row has four outcomes in that order. An outcome is a pattern for the output of a command that works, `Refused` or
`WAITS`. They are those of etcdctl and etcdutl 3.7, except in three ways:

- A number beyond 64 bits is accepted where it cannot wrap around, as in a duration or a limit that is never sent.
- A negative duration is refused.
- A value with which etcd's tools hang, panic or print nonsense is refused.
"""

from typing import NamedTuple

INTEGERS = ("0", "-1", str(2**63 - 1), str(2**64 + 2))
"""If the last one wrapped around, it would be the revision of the first write."""
HEXADECIMALS = tuple(f"{int(text):x}" for text in INTEGERS)
DURATIONS = ("0s", "-1s", "2562047h", "9999999999h")


class Refused(NamedTuple):
    pattern: str
    more_flags: str = ""


WAITS = "(no output)"
OK = "(the usual output)"
NO = Refused("(names the flag)")
"""The message names the flag or the value."""
COMPACTED = Refused("has been compacted")
FUTURE = Refused("future revision")


class Command(NamedTuple):
    """A command line, a pattern for its usual output, and a row for each of its numbers.

    A key of `numbers` ends with a flag or the name of an argument, after any flags that it needs. The suffix `=HEX` or
    `=AGE` gives the type of a parameter that the command parses itself.
    """

    line: str
    usual: str
    numbers: dict[str, tuple[str | Refused, ...]]


_LOCK_TIMEOUT = {"--timeout": (OK, NO, OK, OK)}
_DAYS = {"--days": (NO, NO, NO, NO)}
_RETRIES = {"--retry-timeout": (OK, NO, OK, OK)}
_POINT = {
    "--revision": (NO, NO, Refused("does not contain"), Refused("does not contain")),
    "--generation": (NO, NO, Refused("no complete generation"), Refused("no complete generation")),
}
_RESTORE = {
    **_LOCK_TIMEOUT,
    "--mark-compacted --bump-revision": (NO, NO, NO, NO),
    "--initial-memory-map-size": (OK, NO, OK, OK),
}
_POSITIVE = (NO, NO, OK, OK)
_ANY = (OK, NO, OK, OK)
_INT = (OK, OK, OK, NO)
_IGNORED = (OK, OK, OK, OK)
_NO_LEASE = Refused("lease not found")
_TOO_LATE = Refused("a delay must be at most")
_NO_MEMBER = Refused("member not found")

COMMANDS = {
    "get": Command(
        "get k --prefix --print-value-only",
        r"\Anew\nother\n\Z",
        {
            "--limit": _INT,
            "--rev": (OK, OK, FUTURE, NO),
            "--min-create-rev": (OK, OK, r"\A\Z", NO),
            "--min-mod-rev": (OK, OK, r"\A\Z", NO),
            "--max-create-rev": _INT,
            "--max-mod-rev": _INT,
            # The global options
            "--command-timeout": (Refused("within 0s", "--endpoints={broken}"), NO, OK, OK),
            "--dial-timeout": _ANY,
            "--keepalive-time": _ANY,
            "--keepalive-timeout": _ANY,
            "--max-request-bytes": _IGNORED,
            "--max-recv-bytes": _IGNORED,
        },
    ),
    "put": Command(
        "put p v",
        "OK",
        {"--lease=HEX": (OK, _NO_LEASE, _NO_LEASE, NO), "--ttl": (NO, NO, Refused("too large lease TTL"), NO)},
    ),
    "watch": Command("watch k", "", {"--rev": (WAITS, COMPACTED, WAITS, NO)}),
    "history": Command("history k", "PUT\tk\tnew", {"--rev": (OK, NO, FUTURE, NO)}),
    "undo": Command("undo --", "", {"REVISIONS": (NO, NO, FUTURE, NO)}),
    "export": Command("export --prefix=k", '"value": "new"', {"--rev": (OK, NO, FUTURE, NO)}),
    "compaction": Command("compaction --", "compacted revision", {"TEXT": (OK, COMPACTED, FUTURE, NO)}),
    "lease grant": Command("lease grant --", r"TTL\(15s\)", {"TTL": (OK, OK, Refused("too large lease TTL"), NO)}),
    "lease revoke": Command("lease revoke --", "", {"TEXT=HEX": (_NO_LEASE, _NO_LEASE, _NO_LEASE, NO)}),
    "lease keep-alive": Command("lease keep-alive --once --", "", {"TEXT=HEX": (_NO_LEASE, _NO_LEASE, _NO_LEASE, NO)}),
    "lease timetolive": Command("lease timetolive --", "already expired", {"TEXT=HEX": (OK, OK, OK, NO)}),
    "lock": Command(
        "lock {new}",
        r"new-\d+/",
        {"--ttl": (OK, OK, Refused("too large lease TTL"), NO), "--wait": _ANY, "--limit": (NO, NO, OK, OK)},
    ),
    "queue show": Command("queue show {new}", "Waiting: 0", {"--limit": _ANY}),
    "queue put": Command("queue put {new} v", "OK", {"--delay": (OK, NO, _TOO_LATE, _TOO_LATE)}),
    "make-mirror": Command(
        "make-mirror {endpoint} --prefix=k --dest-prefix={new}/",
        "",
        {"--rev": (WAITS, WAITS, WAITS, NO), "--max-txn-ops": (NO, NO, WAITS, WAITS)},
    ),
    "member remove": Command("member remove --", "", {"MEMBER_TEXT=HEX": (_NO_MEMBER, NO, _NO_MEMBER, NO)}),
    "member promote": Command("member promote --", "", {"MEMBER_TEXT=HEX": (_NO_MEMBER, NO, _NO_MEMBER, NO)}),
    "member update": Command(
        "member update --peer-urls=http://{listen} --", "", {"MEMBER_TEXT=HEX": (_NO_MEMBER, NO, _NO_MEMBER, NO)}
    ),
    "move-leader": Command(
        "move-leader --",
        "",
        {"MEMBER_TEXT=HEX": (Refused("bad leader transferee"), NO, Refused("bad leader transferee"), NO)},
    ),
    "top": Command("top", "leader", {"--interval": (OK, NO, WAITS, WAITS)}),
    "endpoint hashkv": Command("endpoint hashkv", r", \d+, \d+", {"--rev": (OK, OK, FUTURE, NO)}),
    "snapshot save": Command("snapshot save {new}", "saved at", {"--every": _POSITIVE, "--every=1h --keep": _POSITIVE}),
    "snapshot status": Command("snapshot status {snapshot}", ", 4, ", _LOCK_TIMEOUT),
    "snapshot restore": Command("snapshot restore {snapshot} --data-dir={new}", "", _RESTORE),
    "utl snapshot status": Command("utl snapshot status {snapshot}", ", 4, ", _LOCK_TIMEOUT),
    "utl snapshot restore": Command("utl snapshot restore {snapshot} --data-dir={new}", "", _RESTORE),
    "utl hashkv": Command("utl hashkv {snapshot}", r"\d+, 4, ", {**_LOCK_TIMEOUT, "--rev": (OK, NO, FUTURE, FUTURE)}),
    "utl defrag": Command("utl defrag --data-dir={stopped}", "", _LOCK_TIMEOUT),
    "utl migrate": Command("utl migrate --data-dir={stopped} --target-version=3.7", "", _LOCK_TIMEOUT),
    "utl version": Command("utl version", "etcdutl version", _LOCK_TIMEOUT),
    "utl wal dump": Command("utl wal dump {stopped}", r"\n1\t", {"--start-index": (OK, OK, r"\A.*\n\Z", r"\A.*\n\Z")}),
    "backup run": Command(
        "backup run {new}",
        "saved a snapshot",
        dict.fromkeys(("--snapshot-interval", "--retention", "--upload-interval", "--hash-interval"), _POSITIVE),
    ),
    "backup list": Command("backup list {backup}", "revisions 4 to 5", _RETRIES),
    "backup log": Command(
        "backup log {backup}",
        "5 .* put",
        {**_RETRIES, "--since=AGE": (r"\A\Z", NO, OK, OK), "--until=AGE": (OK, NO, r"\A\Z", r"\A\Z")},
    ),
    "backup verify": Command(
        "backup verify {backup}",
        "revisions 4 to 5",
        {**_RETRIES, "--max-age": _POSITIVE, "--generation": _POINT["--generation"]},
    ),
    "backup restore": Command("backup restore {backup} {new}", "Restored revision 5 ", _RETRIES | _POINT),
    "backup restore-prefix": Command("backup restore-prefix {backup} k", "2 keys unchanged", _RETRIES | _POINT),
    "standby follow": Command(
        "standby follow --endpoints={standby} --source-endpoints={source}",
        "following the source",
        {"--hash-interval": _POSITIVE},
    ),
    "standby promote": Command(
        "standby promote --endpoints={standby} --source-endpoints={source}",
        "Promoted at",
        {
            "--fence-source --max-pause": _POSITIVE,
            "--fence-source --max-hash-pause": _ANY,
            "--force --bump-revision": (NO, NO, NO, NO),
        },
    ),
    "cluster": Command("cluster --folder={new} --", "", {"SIZE": (NO, NO, NO, NO)}),
    **{
        f"cert {name}": Command(f"cert {name} {words} --dir={{new}}", "", _DAYS)
        for name, words in (("ca", ""), ("client", "ada"), ("member", "host"), ("renew", ""), ("rotate-ca", ""))
    },
    # The proxies must also forward a write.
    "gateway start": Command(
        "gateway start --endpoints={endpoint} --listen-addr={listen}", "ready", {"--retry-delay": _ANY}
    ),
    "grpc-proxy start": Command(
        "grpc-proxy start --endpoints={endpoint} --listen-addr={listen}",
        "ready",
        {
            "--resolver-prefix=proxies --resolver-ttl": (NO, NO, NO, NO),
            "--auto-tls --data-dir={new} --self-signed-cert-validity": (NO, NO, NO, NO),
            "--max-send-bytes": (OK, NO, OK, NO),
            "--max-concurrent-streams": (OK, NO, NO, NO),
            "--endpoints-auto-sync-interval": _ANY,
            "--grpc-keepalive-min-time": _ANY,
            "--grpc-keepalive-interval": _ANY,
            "--grpc-keepalive-timeout": _ANY,
        },
    ),
}
