"""Renames the process, so that scripts which run `pgrep -f ^etcd` or `pidof etcd` find the member.

The kernel puts the interpreter's path in front of a script's arguments. The arguments are rewritten in place, which
always fits because the result is shorter. The setproctitle package would also overwrite the environment that
/proc/PID/environ shows, and join the arguments into one.

The rest of the area would appear as empty arguments, so its end is moved with PR_SET_MM_MAP; see prctl(2). That needs
no privilege, unlike PR_SET_MM_ARG_END, but takes the addresses of all other areas too.
"""

import ctypes
import os
import struct
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

_PROCESS: Final = Path("/proc/self")
_FIELDS: Final = {
    "start_code": 26,
    "end_code": 27,
    "start_stack": 28,
    "start_data": 45,
    "end_data": 46,
    "start_brk": 47,
    "arg_start": 48,
    "env_start": 50,
    "env_end": 51,
}
"""The numbers of the fields of /proc/PID/stat; see proc_pid_stat(5)."""
_MAP: Final = (
    *("start_code", "end_code", "start_data", "end_data", "start_brk", "brk", "start_stack"),
    *("arg_start", "arg_end", "env_start", "env_end"),
)
"""The addresses in `struct prctl_mm_map`. An empty auxiliary vector and a descriptor of -1 follow, for no change."""
_PR_SET_MM, _PR_SET_MM_MAP = 35, 14


def set_title(name: str, arguments: Sequence[str]) -> None:
    """Show the process as `name` with `arguments`. Raises OSError where /proc does not allow that.

    No other thread may allocate memory meanwhile, because that can move the end of the heap.
    """
    (_PROCESS / "comm").write_text(name)
    current = (_PROCESS / "cmdline").read_bytes()
    wanted = b"".join(os.fsencode(one) + b"\0" for one in (name, *arguments))
    after_name = (_PROCESS / "stat").read_bytes().rpartition(b")")[2].split()  # the name is field 2
    addresses = {name: int(after_name[number - 3]) for name, number in _FIELDS.items()}
    start = addresses["arg_start"]
    with (_PROCESS / "mem").open("r+b", buffering=0) as memory:
        # Emulators and sandboxes report a made-up address.
        if len(wanted) > len(current) or os.pread(memory.fileno(), len(current), start) != current:
            raise OSError("the arguments are not at the address that /proc/self/stat reports")
        os.pwrite(memory.fileno(), wanted.ljust(len(current), b"\0"), start)
    _set_addresses(addresses | {"arg_end": start + len(wanted)})


def _set_addresses(addresses: Mapping[str, int]) -> None:
    """A kernel or sandbox without this call refuses it, and the empty arguments remain."""
    library = ctypes.CDLL(None)
    library.sbrk.argtypes, library.sbrk.restype = (ctypes.c_ssize_t,), ctypes.c_size_t
    library.prctl.argtypes = (ctypes.c_int, ctypes.c_ulong, ctypes.c_char_p, ctypes.c_ulong, ctypes.c_ulong)
    layout, heap_end = struct.Struct("11QPIi"), library.sbrk(0)
    request = layout.pack(*(heap_end if name == "brk" else addresses[name] for name in _MAP), 0, 0, -1)
    if library.sbrk(0) == heap_end:  # building the request has not moved it
        library.prctl(_PR_SET_MM, _PR_SET_MM_MAP, request, len(request), 0)
