"""Renames the process, so that scripts which run `pgrep -f ^etcd` or `pidof etcd` find the member.

The kernel puts the interpreter's path in front of a script's arguments. The arguments are rewritten in place, which
always fits because the result is shorter. The setproctitle package would also overwrite the environment that
/proc/PID/environ shows, and join the arguments into one.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

_PROCESS: Final = Path("/proc/self")
_ARG_START: Final = 45
"""The index of arg_start among the fields after the command name in /proc/PID/stat; see proc_pid_stat(5)."""


def set_title(name: str, arguments: Sequence[str]) -> None:
    """Show the process as `name` with `arguments`. Raises OSError where /proc does not allow that."""
    (_PROCESS / "comm").write_text(name)
    current = (_PROCESS / "cmdline").read_bytes()
    wanted = b"".join(os.fsencode(one) + b"\0" for one in (name, *arguments))
    start = int((_PROCESS / "stat").read_bytes().rpartition(b")")[2].split()[_ARG_START])
    with (_PROCESS / "mem").open("r+b", buffering=0) as memory:
        # Emulators and sandboxes report a made-up address.
        if len(wanted) > len(current) or os.pread(memory.fileno(), len(current), start) != current:
            raise OSError("the arguments are not at the address that /proc/self/stat reports")
        os.pwrite(memory.fileno(), wanted.ljust(len(current), b"\0"), start)
