"""Generates ordinary input, in the spellings that people and configuration tools use. etcd accepts all of it."""

import json
from collections.abc import Mapping, Sequence
from functools import cache
from random import Random
from typing import Any

import trustme
import yaml
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key

from tests.conformance.parsers.both import Input
from trioetcd.config.flags import BY_NAME, Kind
from trioetcd.util.go_values import BOOLEANS

ADDRESSES = ("localhost", "127.0.0.1", "0.0.0.0", "10.0.1.7", "[::1]", "[::]", "[2001:db8::7]")
HOSTS = (*ADDRESSES, "etcd-0.etcd.default.svc", "node_1", "db.example.com.")
NAMES = ("m1", "etcd-0", "node_1.example.com", "Infra2", "nœud", "ip-10-0-1-7")
TEXTS = (*NAMES, "a b", "a: b", "a #b", "it's", "-x", "50%", "[a]", "a\\b", "007", "no", "null", "*")
PATHS = ("/var/lib/etcd", "data", "./a b/c.pem", "../x/", "/srv/données", "/a=b,c")
DURATIONS = ("1h", "90m", "1h30m", "1.5s", ".5h", "2m0.25s", "100ms", "250000us", "300000µs", "5000000000ns", "0", "0s")
SUITES = ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", "TLS_AES_128_GCM_SHA256")
WORDS = ("k", "/a/b", "a=b", "ключ", "😀", '{"a":1}', "it's", "C:\\dir", "a\N{NO-BREAK SPACE}b", "(x)", "#", "0")
PHRASES = (*WORDS, "a b", " a ", 'say "hi"', '{"a": [1, "\\n"]}', "a\tb", "a\nb", "\0", ') = "')


def _some(random: Random, choices: Sequence[str], most: int = 3) -> list[str]:
    return random.sample(choices, random.randint(1, most))


def _url(random: Random, hosts: Sequence[str] = HOSTS, schemes: Sequence[str] = ("http", "https")) -> str:
    return f"{random.choice(schemes)}://{random.choice(hosts)}:{random.randint(1, 65535)}"


def _value(random: Random, name: str) -> str:
    flag = BY_NAME[name]
    sockets = ("unix:///run/etcd.sock", "unix:/run/etcd.socket", "unixs://etcd:2379")
    urls = [random.choice((_url(random), random.choice(sockets))) for _ in range(random.randint(1, 3))]
    by_kind = {
        Kind.BOOLEAN: [*BOOLEANS],
        Kind.INTEGER: [str(random.randint(4, 31)), *([] if name == "bcrypt-cost" else ["10000", "8388608"])],
        Kind.DURATION: DURATIONS,
        Kind.PATH: PATHS,
        Kind.URLS: [",".join(urls), ", ".join(urls)],
    }
    by_name = {
        "cors": ["*", _url(random)],
        "cipher-suites": [",".join(_some(random, SUITES))],
        "quota-backend-bytes": ["-1", "0", "8589934592"],
    }
    return random.choice(by_name.get(name) or flag.choices or by_kind.get(flag.kind, TEXTS))


def command_line(random: Random, names: Sequence[str]) -> Input:
    """Set some of `names`. A flag that is drawn twice has its last value."""
    words, chosen = [], random.choices(names, k=random.randint(1, 8))
    for name in chosen:
        flag, value = random.choice(("--", "--", "-")) + name, _value(random, name)
        words += random.choice(([f"{flag}={value}"], [flag] if BY_NAME[name].kind is Kind.BOOLEAN else [flag, value]))
    return Input("flags", words, chosen)


def member_list(random: Random) -> Input:
    pairs = [f"{name}={_url(random)}" for name in random.choices(NAMES, k=random.randint(1, 7))]
    return Input("members", [",".join(pairs) + random.choice(("", "", ",", "\n"))])


def config_file(random: Random) -> Input:
    listening = {
        name: f"http://{random.choice(ADDRESSES)}:{port}"
        for name, port in (("listen-client-urls", 12379), ("listen-peer-urls", 12380))
    }
    available: dict[str, Any] = {
        **listening,
        **{name: _url(random) for name in ("advertise-client-urls", "initial-advertise-peer-urls")},
        **{name: random.choice(PATHS) for name in ("data-dir", "wal-dir")},
        **{name: random.random() < 0.5 for name in ("pre-vote", "enable-pprof", "strict-reconfig-check")},
        **{name: random.randint(1, 10**7) for name in ("snapshot-count", "max-request-bytes", "max-wals")},
        **{name: random.randint(1, 7200) * 10**9 for name in ("grpc-keepalive-interval", "corrupt-check-time")},
        "name": random.choice(NAMES),
        "initial-cluster-token": random.choice(TEXTS),
        "quota-backend-bytes": random.choice((-1, 0, 8 << 30)),
        "auto-compaction-retention": random.choice(("1", "5m", "72h")),
        "log-level": random.choice(("debug", "warn", "error")),
        "cipher-suites": _some(random, SUITES),
    }
    settings = {name: available[name] for name in _some(random, [*available], 10)}
    flags = [*settings]
    for section, prefix in (("client-transport-security", ""), ("peer-transport-security", "peer-")):
        if random.random() < 0.5:
            settings[section] = {name: random.choice(PATHS) for name in ("cert-file", "key-file", "trusted-ca-file")}
            settings[section] |= {name: random.random() < 0.5 for name in ("client-cert-auth", "auto-tls")}
            flags += [prefix + name for name in settings[section]]
    text = random.choice((_by_hand, _by_hand, _as_yaml, _as_json))(random, settings)
    return Input("file", [random.choice(("", "", "\ufeff")) + text.replace("\n", random.choice(("\n", "\r\n")))], flags)


def _as_json(random: Random, settings: Mapping[str, Any]) -> str:
    return json.dumps(settings, indent=random.choice((None, 2, "\t")), ensure_ascii=random.random() < 0.5)


def _as_yaml(random: Random, settings: Mapping[str, Any]) -> str:
    options = {name: random.random() < 0.5 for name in ("explicit_start", "explicit_end", "allow_unicode")}
    flow, width = random.choice((True, False, None)), random.choice((20, 80))
    return yaml.safe_dump(settings, default_flow_style=flow, width=width, **options)


def _by_hand(random: Random, settings: Mapping[str, Any], indent: str = "") -> str:
    text = ""
    for name, value in settings.items():
        text += random.choice(("", "", "\n", "# A comment: it's ignored.\n")) + f"{indent}{name}:"
        space, end = random.choice((" ", " ", "   ", "\t")), random.choice(("\n", "\n", " \n", " # why\n", "\t# why\n"))
        if isinstance(value, dict):
            text += end + _by_hand(random, value, random.choice(("  ", "    ")))
        elif isinstance(value, list):
            block = "".join(f"\n{indent}- {one}" for one in value)
            text += random.choice((block, f"{space}[{', '.join(value)}]")) + end
        else:
            text += space + random.choice(_scalars(value)) + end
    return text


def _scalars(value: object) -> Sequence[str]:
    if isinstance(value, bool):
        return ("true", "True", "TRUE", "yes", "on") if value else ("false", "False", "FALSE", "no", "off")
    if isinstance(value, int):
        return (f"{value}", f"{value}", f"{value:_}", f"{value:#x}")
    return [yaml.safe_dump(value, default_style=style).splitlines()[0] for style in (None, "'", '"')]


@cache
def authorities() -> list[trustme.CA]:
    return [trustme.CA(organization_unit_name=f"CA {number}") for number in range(4)]


@cache
def _leaves() -> list[trustme.LeafCert]:
    issuer = authorities()[0].create_child_ca()
    return [issuer.issue_cert("localhost", key_type=kind) for kind in trustme.KeyType]


def _pem(random: Random, blocks: Sequence[bytes]) -> str:
    """Join blocks as a person or a tool might, with notes, other line lengths, and a block that is commented out."""
    retired = authorities()[-1].cert_pem.bytes().decode()
    disabled = ("#" + retired, "".join(f"# {line}" for line in retired.splitlines(keepends=True)))
    notes = ("", "", "\n", "# Issuer: CN=Société\n", "Bag Attributes\n    localKeyID: 01\nsubject=CN = a\n", *disabled)
    text = ""
    for block in blocks:
        first, *lines, last = block.decode().splitlines()
        body, width = "".join(lines), random.choice((64, 64, 76, 10_000))
        lines = [first, *(body[start : start + width] for start in range(0, len(body), width)), last]
        end = random.choice(("\n", "\n", " \n", "\n\n"))
        text += random.choice(notes) + end.join(lines) + end
    return random.choice((text, text.rstrip(), text.replace("\n", "\r\n")))


def bundle(random: Random) -> Input:
    trusted = random.sample(authorities()[:-1], random.randint(1, 3))
    return Input("bundle", [_pem(random, [one.cert_pem.bytes() for one in trusted])])


def key_pair(random: Random) -> Input:
    leaf = random.choice(_leaves())
    private = load_pem_private_key(leaf.private_key_pem.bytes(), None, unsafe_skip_rsa_key_validation=True)
    form = random.choice((PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL))
    key = private.private_bytes(Encoding.PEM, form, NoEncryption())
    chain = [one.bytes() for one in leaf.cert_chain_pems[: random.randint(1, 2)]]
    combined = _pem(random, random.choice(([key, *chain], [*chain, key])))
    return Input("pair", random.choice(([_pem(random, chain), _pem(random, [key])], [combined, combined])))


def _quoted(random: Random, text: str) -> str:
    escaped = "".join(random.choice((f"\\x{byte:02x}", f"\\{byte:03o}")) for byte in text.encode())
    return random.choice((json.dumps(text, ensure_ascii=False),) * 3 + (f'"{escaped}"',))


def _word(random: Random) -> str:
    literal = random.choice([one for one in PHRASES if not {"'", "\n", "\0"} & set(one)])
    return random.choice((random.choice(WORDS), _quoted(random, random.choice(PHRASES)), f"'{literal}'"))


def comparison(random: Random) -> Input:
    target = random.choice(("ver", "version", "c", "create", "m", "mod", "val", "value"))
    operand = random.choice(("", *PHRASES) if target.startswith("val") else ("0", "1", "007", "-1", str(2**63 - 1)))
    words = (f"{target}({_quoted(random, random.choice(PHRASES))})", random.choice(("=", "!=", "<", ">")))
    return Input("compare", [random.choice((" ", " ", "  ", "\t")).join([*words, _quoted(random, operand)])])


def request(random: Random) -> Input:
    command, number = random.choice(("get", "put", "del")), random.randint(1, 10**6)
    last = _word(random) if command == "put" else random.choice(("", _word(random), "--prefix", "--from-key"))
    options = {
        "get": (
            *(f"--{name}={number}" for name in ("limit", "rev", "min-mod-rev", "max-mod-rev", "max-create-rev")),
            random.choice(("--keys-only", "--count-only")),
            *("--consistency=s", "--consistency l", "--order=DESCEND", "--sort-by=modify", "--sort-by VALUE"),
        ),
        "put": (f"--lease={number:x}", f"--lease {number:016x}", "--prev-kv", "--prev-kv=false"),
        "del": ("--prev-kv", "--prev-kv=false"),
    }
    flags = random.sample(options[command], random.randint(0, 2))
    if command == "del" and last and not last.startswith("--"):
        flags.append("--range")  # without it, etcdctl pauses for two seconds
    arguments = [_word(random), last]
    words = [command, *random.choice(([*arguments, *flags], [*flags, *arguments]))]
    return Input("request", [random.choice((" ", " ", "  ", "\t")).join(words).strip()])
