"""Attributes counted bytecodes to layers, and system calls to members."""

import os
import re
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Final

_MARK: Final = "/counted-as/"
_LINE: Final = re.compile(rf'(\d+) +(\w+)\((?:"{_MARK}([^"]*)")?')
STRACE_OPTIONS: Final = ("-f", "-qq", "-e", "signal=none", "-e", "trace=!futex,pselect6,select,%memory,clock_gettime")
"""Leaves out the calls that lockstep itself makes, and those that depend on the allocator or the hardware."""


def layer_of(function: str) -> str:
    """Return the package of trioetcd, or the library, that a key of `Counts.by_function` belongs to."""
    first, *rest = function.partition(":")[0].removesuffix(".py").split("/")
    if first == "trioetcd":
        return rest[0] if len(rest) > 1 else "other"
    if first.startswith("<"):
        return "generated code"
    return {"outcome": "trio", "OpenSSL": "TLS libraries", "cryptography": "TLS libraries"}.get(
        first, "standard library" if first.startswith("python3") else first
    )


def mark(label: str) -> None:
    """Attribute this thread's next system calls to `label`, with a call that shows up in strace's output."""
    os.access(_MARK + label, os.F_OK)


def system_calls(lines: Iterable[str]) -> dict[str, Counter[str]]:
    """Count the calls in strace's output, by label and name."""
    labels: dict[str, str] = {}
    found: dict[str, Counter[str]] = defaultdict(Counter)
    for match in filter(None, map(_LINE.match, lines)):
        thread, name, label = match.groups()
        if label is not None:
            labels[thread] = label
        elif labels.get(thread):
            found[labels[thread]][name] += 1
    return found
