"""Hides the passwords in flags, for logs, error messages and debug pages."""

import re
from collections.abc import Iterable
from typing import Final

from trioetcd.config.flag import Flag, Kind
from trioetcd.config.flags import FLAGS

_HIDDEN: Final = "(secret)"
_SCHEME: Final = re.compile(r"[^:@]*://")
_NAME_OR_PATH: Final = re.compile(r"(?<=,)[^=,:/]*(?==\w+://)|unixs?://[^,:]*")
"""Matches a member's name in a list, or a socket's path. Either may contain an `@` that ends no password."""
_CLIENT_SECRETS: Final = {"user", "password", "auth-jwt-token"}
_SECRET_OPTIONS: Final = _CLIENT_SECRETS | {name for name, flag in FLAGS.items() if flag.kind is Kind.SECRET}
"""The options that take a secret, including the client options that may accompany `join`."""


def hide_in_urls(text: str) -> str:
    """Replace `USER:PASSWORD` in a URL, an endpoint without a scheme, or a list of either.

    This hides the text up to the last `@`, because a password may contain any character, even a comma.
    """
    head = _NAME_OR_PATH.sub(lambda name: name[0].replace("@", "_"), text).rpartition("@")[0]
    scheme = found[0] if (found := _SCHEME.match(head)) else ""
    return f"{scheme}{_HIDDEN}{text[len(head) :]}" if ":" in head.removeprefix(scheme) else text


def hide_in_value(flag: Flag, text: str) -> str:
    """Return a flag's value as it may be shown."""
    if flag.kind is Kind.PATH:
        return text
    return _HIDDEN if flag.kind is Kind.SECRET and text else hide_in_urls(text)


def hide_in_arguments(words: Iterable[str]) -> tuple[str, ...]:
    """Return a member's command line as it may be shown."""
    shown: list[str] = []
    is_secret = False
    for word in words:
        name, equals, _ = word.partition("=")
        takes_secret = not is_secret and name.startswith("-") and name.lstrip("-") in _SECRET_OPTIONS
        if takes_secret and equals:
            shown.append(f"{name}={_HIDDEN}")
        else:
            shown.append(_HIDDEN if is_secret else hide_in_urls(word))
        is_secret = takes_secret and not equals
    return tuple(shown)
