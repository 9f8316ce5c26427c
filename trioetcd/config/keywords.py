"""Converts Python keyword arguments to flags, so that they are validated as in `trioetcd serve`."""

import os
from collections.abc import Mapping
from difflib import get_close_matches

from trioetcd.config.errors import ConfigError
from trioetcd.config.flags import BY_NAME


def keyword_flags(settings: Mapping[str, object], *, unsupported: Mapping[tuple[str, ...], str]) -> dict[str, str]:
    """Return flags by name, omitting settings that are None. Raises TypeError and ConfigError.

    `unsupported` maps the prefixes of rejected flags to advice for the user.
    """
    return {_flag_name(key, unsupported): _text(key, value) for key, value in settings.items() if value is not None}


def _flag_name(keyword: str, unsupported: Mapping[tuple[str, ...], str]) -> str:
    name = keyword.replace("_", "-")
    if name not in BY_NAME:
        hint = "".join(f"; did you mean {one.replace('-', '_')!r}?" for one in get_close_matches(name, BY_NAME, n=1))
        raise TypeError(f"unknown setting {keyword!r}{hint}")
    for prefixes, advice in unsupported.items():
        if BY_NAME[name].name.startswith(prefixes):
            raise ConfigError(f"{keyword} is not available here: {advice}")
    return name


def _text(keyword: str, value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, str | int):
        return str(value)
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, Mapping):
        lists = {key: item if isinstance(item, list | tuple) else [item] for key, item in value.items()}
        return ",".join(f"{key}={_text(keyword, item)}" for key, items in lists.items() for item in items)
    if isinstance(value, list | tuple):
        return ",".join(_text(keyword, item) for item in value)
    raise TypeError(f"expected a str, int, bool, path, list or dict for {keyword}, not {type(value).__name__}")
