"""Runs an input through etcd's parser and trioetcd's, and converts both results to one form. None is a rejection."""

import base64
import json
import re
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import click
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, load_der_public_key
from OpenSSL import crypto

from tests.harness.programs import program
from trioetcd.api import messages as m
from trioetcd.api.proto_codec import decode
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.txn_text import parse_compare, parse_request
from trioetcd.cli.member.serve_command import serve
from trioetcd.cli.options import given_flags
from trioetcd.config import ConfigError, join_urls, parse_initial_cluster
from trioetcd.config.build import member_config
from trioetcd.config.flags import BY_NAME, Kind
from trioetcd.config.sources import Settings, gather
from trioetcd.config.tls import NamedFile
from trioetcd.net.tls.files import read_certificates, read_key

LISTS = ("cipher-suites", "peer-cert-allowed-cn", "host-whitelist", "log-outputs")


class Input(NamedTuple):
    """`parser` names a function of `tests/third_party/go/parsers`. Of a configuration, only `flags` are compared."""

    parser: str
    arguments: Sequence[str]
    flags: Sequence[str] = ()


def run_go(inputs: Sequence[Input], folder: Path) -> list[Any]:
    """Return the program's results, restarting it after each input on which a parser exits."""
    results: list[Any] = []
    while rest := inputs[len(results) :]:
        lines = "".join(json.dumps([one.parser, *one.arguments]) + "\n" for one in rest)
        done = subprocess.run(
            [program("parsers")], input=lines.encode(), capture_output=True, cwd=folder, timeout=120, check=False
        )
        results += [*map(json.loads, done.stdout.splitlines()), *([None] if done.returncode else [])]
    return results


def by_etcd(inputs: Sequence[Input], folder: Path) -> list[Any]:
    results = zip(inputs, run_go(inputs, folder), strict=True)
    return [None if result is None else _from_go(one, result) for one, result in results]


def _from_go(one: Input, result: Any) -> Any:
    match one.parser:
        case "flags" | "file":
            return {name: _comparable(name, result[name]) for name in one.flags}
        case "pair" | "bundle":
            return [*map(base64.b64decode, result)]
        case "compare" | "request":
            return _with_sort_order(decode(m.TxnRequest, base64.b64decode(result)))
    return result


def _with_sort_order(txn: m.TxnRequest) -> m.TxnRequest:
    """Apply a documented difference: `--sort-by` without `--order` requests the ascending order."""
    for one in txn.success:
        if (get := one.request_range) is not None and get.sort_target and not get.sort_order:
            get.sort_order = m.SortOrder.ASCEND
    return txn


def _comparable(name: str, value: Any) -> Any:
    if name in LISTS or BY_NAME[name].kind is Kind.URLS:
        return sorted(set(re.sub(r"unix:/(?!/)", "unix:///", value).split(",")))  # one socket, in two spellings
    return value if isinstance(value, bool) else str(value)


def by_trioetcd(one: Input) -> Any:
    try:
        result = _PARSERS[one.parser](*one.arguments)
    except ConfigError, Refusal, click.UsageError, crypto.Error:
        return None
    if isinstance(result, Settings):
        return {name: _comparable(name, _as_in_go(result, BY_NAME[name].name)) for name in one.flags}
    return result


def _as_in_go(settings: Settings, name: str) -> Any:
    match BY_NAME[name].kind:
        case Kind.DURATION:
            return round(settings.value(name) * 1e9)
        case Kind.URLS:
            return join_urls(settings.value(name))
        case Kind.PATH:
            return settings.text(name)
    return settings.value(name)


def _flags(*arguments: str) -> Settings:
    with serve.make_context("serve", [*arguments]) as context:
        return gather(given_flags(context.params), {})


def _file(text: str) -> Settings:
    settings = gather({"config-file": "etcd.yaml"}, {}, read=lambda _: text.encode())
    member_config(settings)  # etcd also validates a file as it reads it
    return settings


def _members(text: str) -> dict[str, list[str]]:
    return {name: sorted(map(str, urls)) for name, urls in parse_initial_cluster(text)}


def _certificates(text: str) -> list[x509.Certificate]:
    """Decode the blocks with OpenSSL, as a member does."""
    blocks = read_certificates(NamedFile("--cert-file", Path("cert.pem")), lambda _: text.encode())
    return [crypto.load_certificate(crypto.FILETYPE_PEM, block.encode()).to_cryptography() for block in blocks]


def _pair(certificates: str, key: str) -> list[bytes] | None:
    chain = _certificates(certificates)
    block = read_key(NamedFile("--key-file", Path("key.pem")), lambda _: key.encode())
    public = crypto.dump_publickey(crypto.FILETYPE_ASN1, crypto.load_privatekey(crypto.FILETYPE_PEM, block))
    is_match = load_der_public_key(public) == chain[0].public_key()
    return [one.public_bytes(Encoding.DER) for one in chain] if is_match else None


_PARSERS: dict[str, Callable[..., Any]] = {
    "flags": _flags,
    "file": _file,
    "members": _members,
    "pair": _pair,
    "bundle": lambda text: [one.subject.public_bytes() for one in _certificates(text)],
    "compare": lambda line: m.TxnRequest(compare=[parse_compare(line)]),
    "request": lambda line: m.TxnRequest(success=[parse_request(line)]),
}
