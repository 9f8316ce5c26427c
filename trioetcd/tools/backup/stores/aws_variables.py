"""Checks the `AWS_*` variables before obstore reads them. It panics on a value that it cannot put into a request."""

import re
import string
from collections.abc import MutableMapping
from typing import Final

_URLS: Final = frozenset(
    {
        *("AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_STS", "AWS_STS_ENDPOINT"),
        *("AWS_METADATA_ENDPOINT", "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
    }
)
_REGIONS: Final = frozenset({"AWS_REGION", "AWS_DEFAULT_REGION"})
_HEADERS: Final = frozenset({"AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_TOKEN", "AWS_SSE_KMS_KEY_ID"})
_URL: Final = re.compile(
    r"https?://([\w.-]+|\[[\da-f:.]+\])(:(?P<port>\d{1,5}))?([/?][\w.~%/?&=:@+,;-]*)?", re.ASCII | re.IGNORECASE
)


def clean_variables(variables: MutableMapping[str, str]) -> None:
    """Strip the values in place, and remove the empty ones, which the AWS SDKs ignore too.

    `echo` adds a newline to a Kubernetes Secret. Raises `ValueError`, whose message never includes a credential.
    """
    for name in [name for name in variables if name.startswith("AWS_")]:
        if value := variables[name].strip(string.whitespace + "\ufeff\xa0"):
            _check(name, value)
            variables[name] = value
        else:
            del variables[name]


def _check(name: str, value: str) -> None:
    if name in _URLS:
        if "@" in value.partition("?")[0]:
            raise ValueError(f"{name} must not contain credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
        if not value.lower().startswith(("http://", "https://")):
            raise ValueError(f"{name} must start with https:// or http://, but it is {value!r}")
        if not (url := _URL.fullmatch(value)) or int(url["port"] or 0) > 65535:
            raise ValueError(f"{name} must be a URL such as https://HOST or https://HOST:PORT, but it is {value!r}")
    elif name in _REGIONS and not re.fullmatch(r"[\w.-]+", value, re.ASCII):
        raise ValueError(f"{name} must be the name of a region, such as us-east-1, but it is {value!r}")
    elif name in _HEADERS and (found := re.search(r"[^ -~]", value)):
        kind = "a line break" if found[0] in "\r\n" else "a character that is not printable ASCII"
        raise ValueError(f"{name} has {kind} at position {found.start() + 1}: set it again without that")
