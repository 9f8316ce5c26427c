"""Intentional differences from etcd, each with its reason. Any other difference is a failure.

`ON_PURPOSE` lists the conformance cases whose results differ. They are still run, and must still differ. `DELIBERATE`
lists requests that cannot be sent to etcd 3.5.1, with the response expected from trioetcd.
"""

from __future__ import annotations

from dataclasses import dataclass

from tests.conformance.cases import Call, b64, get, op_delete, put, txn


@dataclass(frozen=True)
class Deliberate:
    """Requests, the expected status and body fragment of the last response, and why etcd 3.5.1 differs."""

    name: str
    calls: tuple[Call, ...]
    status: int
    contains: str
    reason: str


STRANGERS = ("nobody", "a bad token", "alice")
REFUSED_WATCHES = (
    *(("secret", None), ("k", "m"), ("j", "l"), ("", None), ("", "\0"), ("\0", "\0"), ("w", "x"), ("w5", "\0")),
    *(("fop", "foo"), ("foo", "foo\0\0")),
)

ON_PURPOSE: dict[str, str] = {
    "request with a future watch": "a client would resume from there, before its start; etcd 3.6.2 holds it back too "
    "(its issues 19487 and 20221)",
    **dict.fromkeys(
        (
            *("closed to nobody: /v3/kv/compaction", "closed to nobody: /v3/lease/grant"),
            *("closed to nobody: /v3/lease/timetolive", "closed to nobody: /v3/lease/leases"),
            *("closed to nobody: /v3/lease/keepalive", "closed to nobody: /v3/lease/revoke"),
            *("closed to nobody: /v3/cluster/member/list", "closed to nobody: /v3/maintenance/status"),
            *("closed to nobody: /v3/maintenance/alarm", "closed to nobody: /v3/maintenance/transfer-leadership"),
            *("closed to nobody: /v3/maintenance/downgrade", "closed to alice: /v3/lease/timetolive"),
            *("closed to alice: /v3/lease/leases", "closed to alice: /v3/lease/keepalive"),
            *("closed to alice: /v3/kv/compaction", "closed to alice: /v3/maintenance/alarm"),
            *("closed to alice: /v3/maintenance/transfer-leadership", "closed to alice: /v3/maintenance/downgrade"),
        ),
        "with auth on, etcd 3.5.1 asks nothing of these callers; 3.5.28 and later do (CVE-2026-33413, CVE-2023-32082)",
    ),
    "a transaction in a transaction": "etcd 3.5.1 does not look inside; 3.5.28 and later do (CVE-2026-33343)",
    "alice's transaction in a transaction": "as above",
    "previous value of a put in a transaction": "it may not be read: closed in 3.5.30 (CVE-2026-44283)",
    "a lease for a put in a transaction": "to hang keys on another's lease: closed in 3.5.30 (CVE-2026-44283)",
    "a watch from a key on, of which the key alone may be read": "closed in 3.5.33 (CVE-2026-73499)",
    **dict.fromkeys(
        (
            *(f"{who}, /v3/maintenance/{what}" for who in STRANGERS for what in ("defragment 4", "hash 5")),
            *("snapshot of nobody's", "snapshot of alice's", "snapshot with a bad token"),
        ),
        "3.5.1 forgot to translate these refusals: their code is UNKNOWN; in 3.7 it says what is wrong",
    ),
    **dict.fromkeys(
        ("nobody, /v3/auth/status 6", "alice, /v3/auth/status 6", "enabled, as nobody sees it"),
        "whether auth is on may be asked without a token since 3.7: clients decide by it whether to log in",
    ),
    **dict.fromkeys(
        (
            *("a watch of nobody's", "watches of alice's", "a watch of one who is not there"),
            *("a refused watch leaves the others", "a watch goes on when its right ends"),
            *(f"alice watches {key!r} to {end!r}" for key, end in REFUSED_WATCHES),
        ),
        "a refused watch has the ID -1 in later releases, so that it is not taken for another one",
    ),
    "made later": "tokens are good on members whose clocks are behind that of who made them, as with 3.7",
    "the root role as another": "3.7 tells what this role may do, which is everything whatever it was granted",
    **dict.fromkeys(
        (
            *("an unknown sort order", "an unknown sort order and a target"),
            *(str(b'{"key":"aw==","range_end":"bA==","sort_order":%d,"limit":1}' % order) for order in (7, -1)),
        ),
        "3.5.1 passes over it; later releases refuse it, as they do an unknown target",
    ),
    **dict.fromkeys(
        (
            *(str(b'{"key":"Zm9v","revision":%b}' % number) for number in (b"2.0", b"2e0", b'"2.0"', b'"2e0"')),
            str(b'{"key":"aw==","range_end":"bA==","sort_order":2.0,"limit":1}'),
            "lease as a float",
        ),
        "a whole number may have a fraction of zeros, or an exponent, since 3.6",
    ),
    **dict.fromkeys(
        (*(str(b'{"key":"%b"}' % text) for text in (b"Zm8", b"azE", b"-_8=")), "value in url-safe base64"),
        "base64 may be unpadded, or in the alphabet of URLs, since 3.6",
    ),
    **dict.fromkeys(
        (
            *(
                str(b'{"key":"aw==","range_end":"bA==","sort_order":%b}' % name)
                for name in (b'"2"', b'"descend"', b'""', b'"a\\"b\\\\c\\n"')
            ),
            *("a bad enum in a compare", "a bad result in a compare", "an enum of a nested message in numbers"),
            *("text with < > & within an error", "an unknown filter name"),
            *("target in lower case", "result in lower case", "sort given in digits as text"),
            *("sort order in lower case", "sort target in lower case"),
            *("no words of its own", "an action that is none", "unknown kinds of permissions"),
        ),
        "an unknown name of an enumeration counts as not there since 3.6",
    ),
    "cancel none": "what is wanted is so already: since 3.6 it is no error",
    "a watch with a bad token": "the reason tells clients to log in again, as 3.5.5 and later do (etcd issue 12385)",
    "a refused watch beside one of its ID": "3.5.1 seems to end the other watch; later releases tell the ID -1",
    "a signed token whose revision is old": "3.5.1 forgot to translate it; clients of later releases know its words",
    "nobody's question about roles while the space is full": "the alarm makes etcd apply requests without asking auth: "
    "with it standing, nobody may add users; ours asks as ever",
    "Bearer": "the word before a token is what HTTP clients write; later releases of 3.5 take it too",
    "a token while auth is off": "3.5.1 refuses every token while none is needed; later releases do not look at it",
    "both alarms, one is taken back": "etcd 3.5 then does everything again, also in a corrupt cluster, until it is "
    "started anew; 3.6 goes on with the other one, and refuses by both while both stand",
    "what only reads, without any room": "etcd 3.5.1 refuses it, as if it needed some; 3.5.7 and later do not",
    "elected without its lease": "etcd tells a candidate whose key is gone that it was elected; a lock it refuses then",
    "locked by another's key": "etcd looks whether there is a key, not whether it is the one that waited: another "
    "call with the same lease may have made it, and others may be between the two",
    "a learner is moved": "etcd 3.5.1 makes it a voter in its list of members, which later releases of 3.5 do not",
    "text instead of a message": "ours refuses a JSON string at its end; Go waits for the byte after it",
    "the line b'PRI * HTTP/2.0'": "it is answered in HTTP/2, as RFC 9113 section 3.4 allows; etcd just closes",
    "Expect on a path that is not there": "the body had come with the head, so the connection can stay",
}

OVER_GRPC: dict[str, str] = {
    **ON_PURPOSE,
    "a token in other fields": "blanks around a token do not count, as over HTTP/1.1",
}
"""The equivalent of `ON_PURPOSE` for cases sent over gRPC."""

BESIDE_NEWEST: dict[str, str] = {
    **{name: ON_PURPOSE[name] for name in ("elected without its lease", "locked by another's key")},
    "a token in other fields": OVER_GRPC["a token in other fields"],
    **dict.fromkeys(
        ("8 keys", "14 keys", "45 keys"),
        "of equals in a sort, Go's algorithm decides which comes first; it is another since Go 1.19",
    ),
    "what the transactions leave": "3.7 answers a range of keys only from its index, which has no leases; ours tells "
    "them, as 3.5 does",
    **dict.fromkeys(
        ("request alone", "request in camel case", "request after a cancel", "two requests in one"),
        "3.7 says nothing of its progress to a stream without a watch; 3.5 and ours tell the revision",
    ),
    **dict.fromkeys(
        ("the URL 'unix:///tmp/x:1'", "the URL 'unix://a'", "the URL 'unixs://a'"),
        "3.7 takes a member that listens at a path; nobody elsewhere could reach it",
    ),
}
"""Deliberate differences from the newest etcd, over gRPC."""

DELIBERATE: tuple[Deliberate, ...] = (
    Deliberate(
        "an unknown sort target",
        (get("k", "l", sort_target=9, sort_order="ASCEND"),),
        400,
        "etcdserver: invalid sort option",
        "etcd 3.5.1 panics and ends; later etcd answers so",
    ),
    *(
        Deliberate(
            f"a put with {keep} of a key that its own transaction deletes from a key on",
            (put("gone"), txn(success=(op_delete("gone", "\0"), {"request_put": {"key": b64("gone"), keep: True}}))),
            400,
            "etcdserver: key not found",
            "etcd 3.5.1 panics and ends: it looks for the key before the transaction, and then does not find it",
        )
        for keep in ("ignore_value", "ignore_lease")
    ),
    *(
        Deliberate(
            f"an alarm with an unknown {what}",
            (Call("/v3/maintenance/alarm", body),),
            400,
            "etcdserver: unknown alarm",
            "etcd 3.5.1 panics and ends",
        )
        for what, body in {"action": {"action": 7}, "kind": {"action": "ACTIVATE", "alarm": 7}}.items()
    ),
    Deliberate(
        "hashKV has a path of its own",
        (Call("/v3/maintenance/hashkv", {}),),
        200,
        '"hash":',
        "3.5.1 has no path for it (two RPCs shared one); later releases of 3.5 have this one",
    ),
    *(
        Deliberate(
            f"GET {path}",
            (Call(path, None, "GET"),),
            200,
            "ok",
            "3.5.1 has no such path; releases from 3.5.11 on do",
        )
        for path in ("/livez", "/livez/serializable_read", "/readyz", "/readyz/data_corruption")
    ),
    Deliberate(
        "a password above 72 bytes",
        (Call("/v3/auth/user/add", {"name": "long", "password": "x" * 73}),),
        500,
        "bcrypt: password length exceeds 72 bytes",
        "etcd 3.5.1 passes over what follows, so that others log in; 3.5.10 and later refuse it",
    ),
    *(
        Deliberate(
            f"a permission for the range from {key!r} to {end!r}",
            (Call("/v3/auth/role/grant", {"name": "r", "perm": {"key": b64(key), "range_end": b64(end)}}),),
            400,
            "etcdserver: invalid auth management",
            "no key is in it; 3.5.8 and later refuse it",
        )
        for key, end in (("b", "a"), ("a", "a"), ("", ""), ("", "\0"))
    ),
    Deliberate(
        "/livez?verbose",
        (Call("/livez?verbose", None, "GET"),),
        200,
        "[+]serializable_read ok",
        "3.5.1 has no such path; releases from 3.5.11 on do",
    ),
)  # fmt: skip
