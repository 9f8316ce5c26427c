"""Parses `--feature-gates=Name=true,...`, which replaced several experimental flags in etcd 3.6."""

from difflib import get_close_matches
from typing import Final

from trioetcd.config.errors import ConfigError, Problems
from trioetcd.config.values import boolean

GATES: Final = {
    "CompactHashCheck": "experimental-compact-hash-check-enabled",
    "InitialCorruptCheck": "experimental-initial-corrupt-check",
    "LeaseCheckpoint": "experimental-enable-lease-checkpoint",
    "LeaseCheckpointPersist": "experimental-enable-lease-checkpoint-persist",
    "StopGRPCServiceOnDefrag": "experimental-stop-grpc-service-on-defrag",
    "TxnModeWriteWithSharedBuffer": "experimental-txn-mode-write-with-shared-buffer",
}
WITHOUT_EFFECT: Final = frozenset({"FastLeaseKeepAlive", "PriorityRequest"})
"""Gates that are accepted and ignored, because they tune etcd's internal request scheduling."""
NEVER: Final = {"SetMemberLocalAddr": "the operating system chooses the source address of peer connections"}


def flags_of_gates(text: str, origin: str) -> list[tuple[str, str, str]]:
    """Translate gates to (flag name, value, origin) tuples. Raises `ConfigError` listing every invalid gate."""
    found, problems = [], Problems()
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, separator, value = (piece.strip() for piece in part.partition("="))
        where = f"{name} of {origin}"
        with problems.gather(where):
            if not separator:
                raise ConfigError("expected NAME=true or NAME=false")
            is_on = boolean(value)
            if name in GATES:
                found.append((GATES[name], "true" if is_on else "false", where))
            elif name in NEVER and is_on:
                raise ConfigError(f"not supported, because {NEVER[name]}; remove it")
            elif name not in WITHOUT_EFFECT and name not in NEVER:
                raise ConfigError(_unknown(name))
    problems.raise_all()
    return found


def _unknown(name: str) -> str:
    known = sorted({*GATES, *WITHOUT_EFFECT, *NEVER})
    if suggestion := get_close_matches(name, known, n=1):
        return f"unknown feature gate; did you mean {suggestion[0]}?"
    return f"unknown feature gate; expected one of {', '.join(known)}"
