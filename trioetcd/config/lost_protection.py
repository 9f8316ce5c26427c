"""Refuses a start at which a listener would admit more clients than the operator asked for.

A configuration file makes flags and variables ineffective, and its own misspelled keys have no effect either. Usually
that is worth only a warning: the file may protect the listener in its own way, or the listener was never meant to have
TLS. So the settings in effect are compared with those that would result if the ignored ones counted.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from trioetcd.config.errors import ConfigError
from trioetcd.config.flags import FLAGS
from trioetcd.config.values import parse

_SECURE_URL: Final = re.compile("(https|unixs)://", re.IGNORECASE)


class _Side(NamedTuple):
    """The flags of one kind of listener. Within each group, one flag can take the place of another."""

    name: str
    urls: tuple[str, ...]
    ca: str
    cert_auth: str
    restrictions: tuple[tuple[str, ...], ...]


_SIDES: Final = (
    _Side(
        "client",
        ("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"),
        "trusted-ca-file",
        "client-cert-auth",
        (("client-cert-allowed-cn", "client-cert-allowed-hostname"), ("client-crl-file",)),
    ),
    _Side(
        "peer",
        ("listen-peer-urls",),
        "peer-trusted-ca-file",
        "peer-client-cert-auth",
        (("peer-cert-allowed-cn", "peer-cert-allowed-hostname"), ("peer-crl-file",)),
    ),
)


def lost_protections(effective: Mapping[str, str], ignored: Mapping[str, tuple[str, str]]) -> Iterator[str]:
    """Yield the errors. Both arguments are keyed by flag name, and `ignored` has each value and its origin."""
    intended = {**effective, **{name: text for name, (text, _) in ignored.items()}}
    for side in _SIDES:
        if lost := [name for name in _lost(side, effective, intended) if name in ignored]:
            origins = ", ".join(ignored[name][1] for name in lost)
            yield (
                f"{origins} would have no effect, so the {side.name} port would admit certificates that it should "
                f"refuse, or need none; set {', '.join(lost)} in the configuration file, or remove {origins}"
            )


def _lost(side: _Side, effective: Mapping[str, str], intended: Mapping[str, str]) -> Iterator[str]:
    """Yield the flags that protect a listener only in `intended`."""
    has_tls = any(_SECURE_URL.search(effective.get(name, "")) for name in side.urls)
    lost_urls = [] if has_tls else [name for name in side.urls if _SECURE_URL.search(intended.get(name, ""))]
    checks = [name for name in (side.ca, side.cert_auth) if _is_set(intended, name)]
    # The certificates of --peer-auto-tls cannot be verified, so a CA would only lock out the other members.
    is_self_signed = side.name == "peer" and _is_set(intended, "peer-auto-tls") and "peer-cert-file" not in intended
    if not (has_tls or lost_urls) or is_self_signed:
        return
    if checks:
        yield from lost_urls
    if not _is_set(effective, side.ca):
        yield from (name for name in checks if not _is_set(effective, name))
    for group in side.restrictions if checks or has_tls else ():
        if not any(_is_set(effective, name) for name in group):
            yield from (name for name in group if _is_set(intended, name))


def _is_set(texts: Mapping[str, str], name: str) -> bool:
    try:
        return name in texts and bool(parse(FLAGS[name], texts[name]))
    except ConfigError:  # an ignored value is never validated, and `yes` may mean true
        return texts[name].lower() not in ("no", "off")
