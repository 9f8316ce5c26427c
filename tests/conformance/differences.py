"""Intentional differences from etcd, each with its reason. Any other difference is a failure.

`ON_PURPOSE` lists the conformance cases whose results differ. They are still run, and must still differ. `DELIBERATE`
lists requests that cannot be sent to etcd 3.5.1, with the response expected from trioetcd.

The keys are case names from the `test_conformance_*.py` files. In them, "alice" is a user with limited
permissions. Each reason states trioetcd's behavior and how etcd compares. `page.py` publishes the reasons without the
case names, so each must make sense alone.
"""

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


STRANGERS = ("anonymous", "a bad token", "alice")
REFUSED_WATCHES = (
    *(("secret", None), ("k", "m"), ("j", "l"), ("", None), ("", "\0"), ("\0", "\0"), ("w", "x"), ("w5", "\0")),
    *(("fop", "foo"), ("foo", "foo\0\0")),
)

_UNKNOWN_ENUM_NAME = "An unknown enum name is treated as an unset field, as in etcd 3.6 and later."

ON_PURPOSE: dict[str, str] = {
    "progress request with a future watch": (
        "A progress notification is withheld while a watch starts in the future, because a client would resume before "
        "that start. etcd 3.6.2 also withholds it (etcd issues 19487 and 20221)."
    ),
    **dict.fromkeys(
        (
            *("denied without a token: /v3/kv/compaction", "denied without a token: /v3/lease/grant"),
            *("denied without a token: /v3/lease/timetolive", "denied without a token: /v3/lease/leases"),
            *("denied without a token: /v3/lease/keepalive", "denied without a token: /v3/lease/revoke"),
            *("denied without a token: /v3/cluster/member/list", "denied without a token: /v3/maintenance/status"),
            *(
                "denied without a token: /v3/maintenance/alarm",
                "denied without a token: /v3/maintenance/transfer-leadership",
            ),
            *("denied without a token: /v3/maintenance/downgrade", "denied to alice: /v3/lease/timetolive"),
            *("denied to alice: /v3/lease/leases", "denied to alice: /v3/lease/keepalive"),
            *("denied to alice: /v3/kv/compaction", "denied to alice: /v3/maintenance/alarm"),
            *("denied to alice: /v3/maintenance/transfer-leadership", "denied to alice: /v3/maintenance/downgrade"),
        ),
        "With auth enabled, lease calls, compaction, member lists and maintenance calls require a user with "
        "permission. etcd 3.5.1 does not check the caller; 3.5.28 and later do (CVE-2026-33413, CVE-2023-32082).",
    ),
    **dict.fromkeys(
        ("chunked, bare line feeds", "chunked, no size"),
        "A malformed chunk line is rejected, with the error of etcd 3.5.36. etcd 3.5.1 accepts it (CVE-2025-22871).",
    ),
    **dict.fromkeys(
        ("the headers b': b'", "the headers b'Content-Length:'", "the request line b'GET /health HTTP/1.01'"),
        "h11 rejects a malformed header or request line, as RFC 9112 requires. Go's server accepts it.",
    ),
    **dict.fromkeys(
        ("an anonymous nested transaction", "alice's nested transaction"),
        "Permissions are checked in nested transactions. etcd 3.5.1 skips the check; 3.5.28 and later perform it "
        "(CVE-2026-33343).",
    ),
    "previous value of a put in a transaction": (
        "Returning the previous value requires read permission, as in etcd 3.5.30 and later (CVE-2026-44283)."
    ),
    "a lease for a put in a transaction": (
        "Attaching a key to a lease requires permission on the lease's other keys, as in etcd 3.5.30 and later "
        "(CVE-2026-44283)."
    ),
    "an open-ended watch with permission for only its first key": (
        "An open-ended watch requires read permission on its whole range, as in etcd 3.5.33 and later (CVE-2026-73499)."
    ),
    **dict.fromkeys(
        (
            *(f"{who}, /v3/maintenance/{what}" for who in STRANGERS for what in ("defragment 4", "hash 5")),
            *("snapshot without a token", "snapshot as alice", "snapshot with a bad token"),
        ),
        "Auth errors of Defragment, Hash and Snapshot have a specific code, as in etcd 3.7. 3.5.1 returns UNKNOWN.",
    ),
    **dict.fromkeys(
        ("anonymous, /v3/auth/status 6", "alice, /v3/auth/status 6", "auth status without a token"),
        "AuthStatus needs no token, as in etcd 3.7, because clients use it to decide whether to log in.",
    ),
    **dict.fromkeys(
        (
            *("a watch without a token", "watches as alice", "a watch as an unknown user"),
            *("a rejected watch does not affect others", "a rejected watch next to an active one"),
            *(f"alice watches {key!r} to {end!r}" for key, end in REFUSED_WATCHES),
        ),
        "A rejected watch is reported with ID -1, as in later etcd releases. etcd 3.5.1 reports the ID of another "
        "watch, which then appears to be canceled.",
    ),
    "a watch continues after its permission is revoked": (
        "A watch is canceled when its user loses access. etcd keeps delivering keys that the user may no longer read."
    ),
    "a token issued in the future": (
        "A token with an issue time in the future is accepted, as in etcd 3.7, so that it works on a member whose "
        "clock is behind the issuer's."
    ),
    "the root role managed like any other": (
        "The root role is listed with full access regardless of its grants, as in etcd 3.7."
    ),
    **dict.fromkeys(
        (
            *("an unknown sort order", "an unknown sort order and a target"),
            *(str(b'{"key":"aw==","range_end":"bA==","sort_order":%d,"limit":1}' % order) for order in (7, -1)),
        ),
        "An unknown sort order is rejected, as in later etcd releases. etcd 3.5.1 ignores it.",
    ),
    **dict.fromkeys(
        (
            *(str(b'{"key":"Zm9v","revision":%b}' % number) for number in (b"2.0", b"2e0", b'"2.0"', b'"2e0"')),
            str(b'{"key":"aw==","range_end":"bA==","sort_order":2.0,"limit":1}'),
            "lease as a float",
        ),
        "An integer may be written as 2.0 or 2e0, as in etcd 3.6 and later.",
    ),
    **dict.fromkeys(
        (*(str(b'{"key":"%b"}' % text) for text in (b"Zm8", b"azE", b"-_8=")), "value in url-safe base64"),
        "Unpadded and URL-safe base64 are accepted, as in etcd 3.6 and later.",
    ),
    **dict.fromkeys(
        (
            *(
                str(b'{"key":"aw==","range_end":"bA==","sort_order":%b}' % name)
                for name in (b'"2"', b'"descend"', b'""', b'"a\\"b\\\\c\\n"')
            ),
            *("a bad target in a compare", "a bad result in a compare", "a compare target as a numeric string"),
            *("an invalid enum name with HTML characters", "an unknown filter name"),
            *("target in lower case", "result in lower case", "sort order as a numeric string"),
            *("sort order in lower case", "sort target in lower case"),
            *("unknown alarm actions and types", "an unknown downgrade action", "unknown permission types"),
        ),
        _UNKNOWN_ENUM_NAME,
    ),
    "cancel without a downgrade in progress": (
        "Cancelling a downgrade succeeds when none is in progress, as in etcd 3.6 and later."
    ),
    "a watch with a bad token": (
        "A watch with a bad token is canceled with the reason that makes clients log in again, as in etcd 3.5.5 and "
        "later (etcd issue 12385)."
    ),
    "key requests with a token from an old auth revision": (
        "A token with an old auth revision gets the error that clients of later etcd releases recognize. etcd 3.5.1 "
        "returns an internal error message."
    ),
    "anonymous role request during a NOSPACE alarm": (
        "Permissions are still checked during a NOSPACE alarm. etcd 3.5.1 skips the checks, so that even an "
        "unauthenticated caller can add users."
    ),
    "a token with the Bearer prefix": (
        "A token may have the `Bearer` prefix that HTTP clients send, as in later etcd 3.5 releases."
    ),
    "a token while auth is off": (
        "Tokens are ignored while auth is disabled, as in later etcd releases. etcd 3.5.1 rejects them."
    ),
    "one of two alarms is disarmed": (
        "Disarming one of two alarms leaves the other in force, as in etcd 3.6. etcd 3.5 accepts all requests again "
        "until it restarts, even in a corrupt cluster."
    ),
    "transactions that need no space, over quota": (
        "A transaction that needs no space is served when the quota is exceeded, as in etcd 3.5.7 and later. etcd "
        "3.5.1 rejects it."
    ),
    "a waiting candidate's lease is revoked": (
        "A campaign fails if the candidate's key was deleted while it waited, as a lock request does. etcd reports "
        "that the candidate was elected."
    ),
    "a waiter's key is recreated": (
        "A waiter does not acquire the lock through a key that another call recreated with the same lease, because "
        "other waiters may be queued before the new key. etcd only checks that the key exists."
    ),
    "a learner's peer URLs are updated": (
        "A learner remains a learner when its peer URLs are updated, as in later etcd 3.5 releases. etcd 3.5.1 then "
        "lists it as a voter."
    ),
    "an update to a peer URL without a scheme": (
        "A member cannot be updated to a peer URL that no member could dial. etcd stores any text."
    ),
    "a grant that would leave wider access": (
        "Narrowing a permission is rejected if the role has another range with the same first key, so revoke it "
        "first. etcd adds the grant beside the wider one, which stays in effect."
    ),
    "updates of directories": (
        "The TTL of a v2 directory can be updated, as in etcd 3.4. etcd 3.5 returns 500 (etcd issue 13589)."
    ),
    **dict.fromkeys(
        ("POST /v2/keys/x", "POST /v2/keys", "POST /v2/members", "POST /v2/stats/self", "GET /v2/keys/"),
        "Without --enable-v2, the 404 of a v2 path names that flag.",
    ),
    **dict.fromkeys(
        ("POST //v2/keys/x", "GET b'/v2//\\xff'"),
        "A v2 redirect has status 307, as in etcd 3.7. After etcd 3.5's 301, clients repeat a write without its value.",
    ),
    "text instead of a message": (
        "A JSON string in place of a message is rejected at its closing quote. etcd waits for the next byte."
    ),
    "the request line b'PRI * HTTP/2.0'": (
        "An invalid HTTP/2 preface gets an HTTP/2 response, as RFC 9113 section 3.4 allows. etcd closes the "
        "connection without responding."
    ),
    "a query that is too long for the multiplexer": (
        "A connection's first request line may exceed 4 KiB. etcd allows that only over TLS."
    ),
    "Expect on an unknown path": "After `Expect` on an unknown path, the connection stays open if the body arrived.",
}

OVER_GRPC: dict[str, str] = {
    **{name: reason for name, reason in ON_PURPOSE.items() if reason != _UNKNOWN_ENUM_NAME},  # gRPC sends numbers
    "a token in other headers": "Whitespace around a token is ignored, as it is over HTTP/1.1.",
}
"""The equivalent of `ON_PURPOSE` for cases sent over gRPC."""

BESIDE_NEWEST: dict[str, str] = {
    **{name: ON_PURPOSE[name] for name in ("a waiting candidate's lease is revoked", "a waiter's key is recreated")},
    **{
        name: ON_PURPOSE[name]
        for name in ("an update to a peer URL without a scheme", "a grant that would leave wider access")
    },
    "a token in other headers": OVER_GRPC["a token in other headers"],
    **{name: ON_PURPOSE[name] for name in ("a watch continues after its permission is revoked",)},
    **dict.fromkeys(
        ("8 keys", "14 keys", "45 keys"),
        "Keys that tie in a sort are ordered as in etcd 3.5.1. The order depends on Go's sort algorithm, which "
        "changed in Go 1.19.",
    ),
    "keys left by the transactions": (
        "A keys-only range includes lease IDs, as in etcd 3.5. etcd 3.7 serves it from its index, which has none."
    ),
    **dict.fromkeys(
        (
            "progress request without a watch",
            "progress request in camel case",
            "progress request after a cancel",
            "create and progress requests in one message",
        ),
        "A progress request on a stream without watches returns the revision, as in etcd 3.5. etcd 3.7 does not "
        "respond.",
    ),
    **dict.fromkeys(
        ("the URL 'unix:///tmp/x:1'", "the URL 'unix://a'", "the URL 'unixs://a'"),
        "A member cannot be added with a Unix socket path as its peer URL, because other hosts could not reach it. "
        "etcd 3.7 accepts it.",
    ),
}
"""Deliberate differences from the newest etcd, over gRPC."""

ROUTED_ON_PURPOSE: dict[str, str] = {
    "/v3/standby": "etcd has no `/v3/standby`.",
    **dict.fromkeys(
        ("/v3/kv/range:", "/v3/kv/range%3A", "/v3%2Fkv/range"),
        "A path with an encoded slash or a final colon is served, as in etcd 3.5.1. etcd 3.7 responds with 404.",
    ),
    **dict.fromkeys(
        ("/v3/kv%2F%2Frange", "/v3/kv/%2E/range"),
        "A path is decoded before it is cleaned and redirected, as in etcd 3.5.1. etcd 3.7 responds with 404.",
    ),
    **dict.fromkeys(("/v2/keys/a", "/ui/"), "The 404 of a disabled path names the flag that enables it."),
}
"""Paths that are routed differently from the newest etcd. `test_conformance_routing.py` checks them."""

DELIBERATE: tuple[Deliberate, ...] = (
    Deliberate(
        "an unknown sort target",
        (get("k", "l", sort_target=9, sort_order="ASCEND"),),
        400,
        "etcdserver: invalid sort option",
        "etcd 3.5.1 panics. Later releases return this error.",
    ),
    *(
        Deliberate(
            f"a put with {keep} after an open-ended delete of its key in the same transaction",
            (put("gone"), txn(success=(op_delete("gone", "\0"), {"request_put": {"key": b64("gone"), keep: True}}))),
            400,
            "etcdserver: key not found",
            "etcd 3.5.1 panics, because it checks that the key exists before the transaction deletes it.",
        )
        for keep in ("ignore_value", "ignore_lease")
    ),
    *(
        Deliberate(
            f"an alarm with an unknown {what}",
            (Call("/v3/maintenance/alarm", body),),
            400,
            "etcdserver: unknown alarm",
            "etcd 3.5.1 panics.",
        )
        for what, body in {"action": {"action": 7}, "type": {"action": "ACTIVATE", "alarm": 7}}.items()
    ),
    Deliberate(
        "HashKV has its own path",
        (Call("/v3/maintenance/hashkv", {}),),
        200,
        '"hash":',
        "etcd 3.5.1 maps Hash and HashKV to the same path. Later 3.5 releases serve this one.",
    ),
    *(
        Deliberate(
            f"GET {path}",
            (Call(path, None, "GET"),),
            200,
            "ok",
            "etcd added this path in 3.5.11.",
        )
        for path in ("/livez", "/livez/serializable_read", "/readyz", "/readyz/data_corruption")
    ),
    Deliberate(
        "a password above 72 bytes",
        (Call("/v3/auth/user/add", {"name": "long", "password": "x" * 73}),),
        500,
        "bcrypt: password length exceeds 72 bytes",
        "etcd 3.5.1 ignores the bytes after the 72nd, so a different password can log in. 3.5.10 and later reject the "
        "password.",
    ),
    *(
        Deliberate(
            f"a permission for the range from {key!r} to {end!r}",
            (Call("/v3/auth/role/grant", {"name": "r", "perm": {"key": b64(key), "range_end": b64(end)}}),),
            400,
            "etcdserver: invalid auth management",
            "The range contains no keys. etcd 3.5.8 and later also reject it.",
        )
        for key, end in (("b", "a"), ("a", "a"), ("", ""), ("", "\0"))
    ),
    Deliberate(
        "/livez?verbose",
        (Call("/livez?verbose", None, "GET"),),
        200,
        "[+]serializable_read ok",
        "etcd added this path in 3.5.11.",
    ),
)  # fmt: skip
