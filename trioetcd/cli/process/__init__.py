"""Process-level support for a member: signals, systemd, memory settings and log files."""

from typing import Final

UMASK: Final = 0o077
"""Restricts a member's files to their owner. LevelDB would otherwise create world-readable files."""
