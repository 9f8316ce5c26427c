"""The parts of a member or a command that affect the whole process: signals, systemd, memory settings and log files.

They are here, and not in the member, because a program that embeds a member keeps control of its own process. The
modules are mostly independent. `cli/member/serve.py` shows how a server uses them, so start there.
"""

from typing import Final

UMASK: Final = 0o077
"""Restricts a member's files to their owner. LevelDB would otherwise create world-readable files."""
