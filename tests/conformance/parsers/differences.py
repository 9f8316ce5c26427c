"""Input that etcd 3.7 and trioetcd parse differently. `tests/conformance/page.py` publishes these tables.

`test_conformance_parsers.py` checks that each example differs, and that it is rejected by exactly the programs whose
text starts with "Rejects". In an example, `⏎` marks a line break, and `⇥` a tab.
An example of a PEM file lists its parts.
"""

from typing import NamedTuple


class Difference(NamedTuple):
    examples: tuple[str, ...]
    etcd: str
    ours: str


PARSED_DIFFERENTLY = {
    "Flags": (
        Difference(("--max-wals=010",), "Reads octal 8", "Reads 10"),
        Difference(("--max-wals=0x10", "--max-wals=1_000"), "Accepts Go's notation", "Rejects it"),
        Difference(
            ("--grpc-keepalive-timeout=+5s", "--grpc-keepalive-timeout=5μs"),
            "Accepts a plus sign and a Greek mu",
            "Rejects them",
        ),
        Difference(("--pre-vote false",), "Rejects a boolean value without `=`", "Accepts it"),
        Difference(
            ("--log-level=warning", "--log-level=dpanic"), "Accepts them", "Rejects them. Use `warn` or `panic`."
        ),
        Difference(
            ("--log-level=", "--log-format=", "--metrics=", "--listen-client-urls="),
            "Uses the default",
            "Rejects the empty value",
        ),
        Difference(("--metrics=full",), "Treats an unknown level as `basic`", "Rejects it"),
        Difference(
            ("--name='m1'", "--data-dir=~/m1"), "Keeps the quotes and the `~`", "Removes the quotes and expands the `~`"
        ),
        Difference(
            ("--feature-gates=AllAlpha=true", "--feature-gates=AllBeta=false"),
            "Sets a group of gates",
            "Rejects the group. Name each gate.",
        ),
        Difference(
            ("--listen-peer-urls=http://localhost:2380/", "--listen-peer-urls=http://localhost:2380,"),
            "Rejects the last character",
            "Ignores it",
        ),
        Difference(
            (
                "--advertise-client-urls=http://me@db:2379",
                "--advertise-client-urls=http://db:2379?a",
                "--advertise-client-urls=http://db:",
            ),
            "Accepts a user, a query or an empty port",
            "Rejects them",
        ),
        Difference(
            ("--listen-peer-urls=http://[fe80::1%eth0]:2380",),
            "Rejects the zone unless `%` is written as `%25`",
            "Accepts both spellings",
        ),
    ),
    "Member lists": (
        Difference(("a=http://a:2380, b=http://b:2380",), "Makes the space part of the name", "Ignores the space"),
        Difference(
            ("a=http://DB:2380", "a=http://db:02380"), "Keeps the spelling", "Lowercases the host and drops the zero"
        ),
        Difference(("=http://a:2380",), "Accepts the empty name", "Rejects it"),
    ),
    "Configuration files": (
        Difference(
            ("name: 010", "max-wals: '5'", "grpc-keepalive-timeout: 5s"),
            "Rejects a value of another type",
            "Parses it like a flag",
        ),
        Difference(("Name: m1",), "Ignores the case of keys", "Warns about an unknown key"),
        Difference(("name: ''",), "Sets an empty value", "Uses the default"),
        Difference(("client-cert-auth: true",), "Ignores a TLS setting outside its section", "Uses it"),
        Difference(("pre-vote: n",), "Reads false", "Rejects `y` and `n`"),
        Difference(
            ("name: m1⏎---⏎name: m2", "name: m1⏎---"), "Ignores all but the first document", "Rejects a second document"
        ),
        Difference(("name: a⇥b",), "Keeps a tab inside an unquoted value", "Rejects it. Quote the value."),
        Difference(("log-outputs:⏎-⇥stderr",), "Rejects a tab after a dash", "Accepts it"),
        Difference(("a: &x 1⏎b: &x 2",), "Accepts an anchor that is defined twice", "Rejects it"),
        Difference(
            ("discovery-srv: example.com⏎initial-cluster: default=http://localhost:2380",),
            "Ignores this one member list",
            "Rejects both settings together",
        ),
        Difference(
            ("self-signed-cert-validity: 0⏎client-transport-security: {auto-tls: true}",),
            "Uses one year",
            "Rejects the 0",
        ),
        Difference(
            ("auth-token: jwt,sign-method=HS256,priv-key=k,tll=1m",), "Warns about an unknown option", "Rejects it"
        ),
    ),
    "PEM files": (
        Difference(
            ("BOM CERT",),
            "Rejects every client, because the byte order mark hides the certificate",
            "Trusts the certificate",
        ),
        Difference(("CERT KEY",), "Rejects the private key", "Skips it"),
        Difference(("PARTIAL CERT", "INDENTED CERT"), "Skips a truncated or indented certificate", "Rejects the file"),
        Difference(("RELABELED CERT",), "Also trusts a block whose label names no certificate", "Skips that block"),
    ),
    "Transactions": (
        Difference(('mod("k")>"0"',), "Rejects an operator without spaces", "Accepts it"),
        Difference(('lease("k") = "694d7"',), "Rejects it with a panic", "Compares the lease ID"),
        Difference(
            ('mod("a") > "0" && mod("b") > "0"',), "Ignores all text after the first comparison", "Rejects the line"
        ),
        Difference(
            ("value(`k`) = `v`", 'mod( "k") > "0"'), "Accepts backquotes, and a space before the key", "Rejects them"
        ),
        Difference(('put k "C:\\dir"',), "Rejects an unknown escape", "Keeps the backslash"),
        Difference(("get k --limit=010",), "Reads octal 8", "Reads 10"),
        Difference(("get k --hex",), "Rejects a global flag", "Ignores it"),
    ),
}
