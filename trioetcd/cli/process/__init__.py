"""Process-level support for members and commands: signals, systemd, memory settings and log files."""

from typing import Final

UMASK: Final = 0o077
"""Restricts a member's files to their owner. LevelDB would otherwise create world-readable files."""
