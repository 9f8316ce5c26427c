"""Hides from trioetcd the APIs that $SIMULATED_PLATFORM (darwin or win32) lacks. Other packages still see Linux."""

import builtins
import ctypes
import fcntl
import os
import re
import sys
import tempfile
import types

PLATFORM = os.environ["SIMULATED_PLATFORM"]
F_FULLFSYNC = 51

LINUX_ONLY = (
    r"os\.(fdatasync|posix_fa.*|POSIX_FADV.*|sched_[gs]etaffinity|memfd_create|eventfd.*|pipe2|splice|O_DIRECT|RWF_.*)",
    r"select\.(epoll|EPOLL.*|POLLRDHUP)",
    r"socket\.(SOCK_CLOEXEC|SOCK_NONBLOCK|MSG_MORE|SO_PEERCRED|TCP_(KEEPIDLE|USER_TIMEOUT|QUICKACK|CORK|INFO))",
    r"time\.CLOCK_BOOTTIME",
)
UNIX_ONLY = (
    r"fcntl|resource|termios|pwd|grp|plyvel|plyvel_next",
    r"os\.(p(read|write)v?|readv|writev|fork|get.?[ug]id|f?chown|fchmod|f?statvfs|sysconf|uname|sched_.*|killpg|nice)",
    r"os\.(O_(CLOEXEC|DIRECTORY|D?SYNC|NOFOLLOW|NONBLOCK)|SEEK_(DATA|HOLE)|register_at_fork|getloadavg)",
    r"select\.(poll|POLL.*)",
    r"signal\.(SIG(HUP|USR.|PIPE|KILL|QUIT|BUS|PROF|ALRM|CHLD)|setitimer|pthread_.*)",
    r"socket\.(AF_UNIX|SO_REUSEPORT|MSG_(DONTWAIT|NOSIGNAL))",
    r"time\.(clock_.*|CLOCK_.*)",
)
is_hidden = re.compile("|".join(LINUX_ONLY + (UNIX_ONLY if PLATFORM == "win32" else ()))).fullmatch


def load_libc(name, **options):
    if PLATFORM == "win32":
        raise TypeError("LoadLibrary() argument 1 must be str, not None")
    library = ctypes.CDLL(name, **options)
    return types.SimpleNamespace(signal=library.signal, mmap=library.mmap, munmap=library.munmap)


def full_fsync(descriptor, command, *args):
    if command != F_FULLFSYNC:
        return fcntl.fcntl(descriptor, command, *args)
    os.write(2, f"F_FULLFSYNC {os.path.realpath(f'/proc/self/fd/{descriptor}')}\n".encode())
    return os.fsync(descriptor)


def list_directory(path):
    if PLATFORM == "win32" and str(path).startswith(("/proc", "/dev")):
        raise FileNotFoundError(path)
    return os.listdir(path)  # noqa: PTH208 # the function that this replaces


def exclusive_temporary_file(*args, **options):
    """Windows cannot open such a file a second time while it is open."""
    file = tempfile.NamedTemporaryFile(*args, **options)  # noqa: SIM115 # the caller closes it
    file.name += ".in-use"
    return file


REPLACED = {
    "sys.platform": PLATFORM,
    "ctypes.CDLL": load_libc,
    "fcntl.F_FULLFSYNC": F_FULLFSYNC,
    "fcntl.fcntl": full_fsync,
    "os.listdir": list_directory,
}
if PLATFORM == "win32":
    REPLACED["tempfile.NamedTemporaryFile"] = exclusive_temporary_file
    REPLACED["os.fsdecode"] = lambda name: name.decode("utf-8", "surrogatepass") if isinstance(name, bytes) else name
    for stream in (sys.stdin, sys.stdout, sys.stderr):  # pipes and files use the ANSI code page
        stream.reconfigure(encoding="cp1252", errors=stream.errors)


class Restricted:
    def __init__(self, module):
        self._module = module

    def __getattr__(self, name):
        full_name = f"{self._module.__name__}.{name}"
        if is_hidden(full_name):
            raise AttributeError(f"{PLATFORM} has no {full_name}")
        return REPLACED[full_name] if full_name in REPLACED else getattr(self._module, name)


def restricted_import(name, *args, _import=builtins.__import__, **kwargs):
    is_ours = bool(args and args[0]) and args[0].get("__name__", "").startswith("trioetcd")
    if is_ours and is_hidden(name):
        raise ModuleNotFoundError(f"No module named {name!r}", name=name)
    module = _import(name, *args, **kwargs)
    is_restricted = name in ("ctypes", "fcntl", "os", "select", "signal", "socket", "sys", "tempfile", "time")
    return Restricted(module) if is_ours and is_restricted else module


builtins.__import__ = restricted_import
