"""Checks, creates and repairs the Makefile's virtual environment.

This runs before anything is installed, so it uses only the standard library. The interpreter that runs it is the one
that the environment should use. Every step can be repeated, so the next `make` completes a setup that has failed or
was interrupted.
"""
# ruff: noqa: T201

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from importlib.util import find_spec
from pathlib import Path

OWNER_FILE = "created-by-make"
"""`make clean` removes only environments that contain this file."""
VERSION = "{}.{}".format(*sys.version_info)
IS_FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))

_DESCRIBE = """
import os, platform, sys
print(f"Python {platform.python_version()}{sys.abiflags} in {os.path.realpath(sys.base_prefix)}")
"""
_FIND_BINDING = "from importlib.util import find_spec as f; print(bool(f('plyvel') or f('plyvel_next')))"
_USES_LEVELDB = """
#include <Python.h>
#include <leveldb/db.h>
int main() { leveldb::Options options; }
"""
_OTHER_PYTHON = "Python 3.14 needs no compiler. To use it, add PYTHON=/path/to/python3.14 to the command."


def has_wheel() -> bool:
    """Return whether a LevelDB binding has a wheel for this interpreter. This mirrors the marker in pyproject.toml."""
    return VERSION == "3.14" and not IS_FREE_THREADED


def has(need: str) -> bool:
    """Return whether this interpreter meets a need. `wheel` includes `venv`, which includes `version`."""
    if sys.version_info < (3, 14):  # noqa: UP036 # the Makefile tries older interpreters too
        return False
    return need == "version" or (find_spec("ensurepip") is not None and (need == "venv" or has_wheel()))


def check_interpreter(folder: Path) -> None:
    """Exit if the environment exists, and uses another interpreter."""
    python = folder / "bin/python"
    if not os.path.lexists(python):
        return
    wanted = _output(sys.executable, _DESCRIBE)
    found = _output(python, _DESCRIBE) if python.exists() else "a Python that is no longer installed"
    if found == wanted:
        return
    clean = "make clean" if folder == Path(".venv") else f"make clean VENV={folder}"
    removal = f"run `{clean}`" if (folder / OWNER_FILE).exists() else "remove it yourself"
    sys.exit(
        f"{folder} uses {found}, not {wanted}.\n"
        f"To replace it, {removal} first. To keep it, add VENV={folder / VERSION} to the command."
    )


def check_leveldb(folder: Path) -> None:
    """Exit unless a LevelDB binding is installed, has a wheel, or can be built."""
    if not _lacks_binding(folder):
        return
    if IS_FREE_THREADED:
        sys.exit(f"Free-threaded Python cannot run a member. The regular build of {_OTHER_PYTHON}")
    if (error := _try_to_compile()) is None:
        return
    packages = "g++ libleveldb-dev"
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        packages += f" python{VERSION}-dev"
    sys.exit(
        f"{error}\n\n"
        f"The LevelDB binding has no wheel for Python {VERSION} on this platform. Building it needs a C++ compiler,\n"
        "and the headers of LevelDB and Python. Install them, and run make again. On Debian and Ubuntu:\n\n"
        f"    sudo apt-get install {packages}\n\n{_OTHER_PYTHON}"
    )


def build_leveldb(folder: Path) -> None:
    """Build the binding, unless it is installed or comes with trioetcd's dependencies."""
    if _lacks_binding(folder):
        print(f"Building plyvel, which has no wheel for Python {VERSION} on this platform.", flush=True)
        install(folder, "plyvel")


def install(folder: Path, *arguments: str) -> None:
    """Run `pip install` with the pinned versions, after creating or repairing the environment."""
    python = folder / "bin/python"
    if not python.exists():
        _require_ensurepip()
        folder.mkdir(parents=True, exist_ok=True)
        (folder / OWNER_FILE).touch()
    # Without Debian's package, `python -m venv` stops after linking the interpreter, and before writing the scripts.
    if not python.exists() or ((folder / "pyvenv.cfg").exists() and not (folder / "bin/activate").exists()):
        _run(sys.executable, "-m", "venv", "--without-pip", folder)
    packages = Path(_output(python, "import sysconfig; print(sysconfig.get_path('purelib'))"))
    # pip writes INSTALLER after a package's files, but takes any package that has metadata for installed.
    for metadata in packages.glob("*.dist-info"):
        if not (metadata / "INSTALLER").exists():
            shutil.rmtree(metadata)
    if not any(packages.glob("pip-*.dist-info")):
        _require_ensurepip()
        if (packages / "pip").exists():  # a part of it, possibly of another version
            shutil.rmtree(packages / "pip")
        _run(python, "-m", "ensurepip", "--default-pip", stdout=subprocess.DEVNULL)
    pip = (python, "-m", "pip", "--quiet", "--disable-pip-version-check")
    _run(*pip, "install", "--constraint", "constraints.txt", *arguments)


def _require_ensurepip() -> None:
    if find_spec("ensurepip") is None:
        sys.exit(
            f"Python {VERSION} cannot create an environment without its ensurepip module. Install it, and run make "
            f"again. On Debian and Ubuntu:\n\n    sudo apt-get install python{VERSION}-venv\n"
        )


def _lacks_binding(folder: Path) -> bool:
    python = folder / "bin/python"
    return not has_wheel() and not (python.exists() and _output(python, _FIND_BINDING) == "True")


def _try_to_compile() -> str | None:
    """Link a program against LevelDB with the compiler and flags that pip would use. Return the error, if any."""
    compiler = shlex.split(os.environ.get("CXX") or sysconfig.get_config_var("CXX") or "c++")
    flags = shlex.split(" ".join(os.environ.get(name, "") for name in ("CPPFLAGS", "CXXFLAGS", "LDFLAGS")))
    if shutil.which(compiler[0]) is None:
        return f"{compiler[0]}: command not found"
    with tempfile.TemporaryDirectory() as scratch:
        (source := Path(scratch, "check.cpp")).write_text(_USES_LEVELDB)
        command = [*compiler, "-std=c++11", f"-I{sysconfig.get_path('include')}", *flags, source, "-lleveldb"]
        done = subprocess.run([*command, "-o", Path(scratch, "check")], capture_output=True, text=True, check=False)
    return done.stderr.strip() if done.returncode else None


def _output(python: str | Path, code: str) -> str:
    return subprocess.run([python, "-c", code], stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def _run(*command: str | Path, stdout: int | None = None) -> None:
    if code := subprocess.run(command, stdout=stdout, check=False).returncode:
        sys.exit(code)  # the command has printed its error


def main() -> None:
    steps = {
        "has": lambda _, need: sys.exit(not has(need)),
        "check-interpreter": check_interpreter,
        "check-leveldb": check_leveldb,
        "build-leveldb": build_leveldb,
        "install": install,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("step", choices=steps)
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    try:
        steps[options.step](options.folder, *options.arguments)
    except KeyboardInterrupt:
        sys.exit("Interrupted. The next `make` continues the setup.")


if __name__ == "__main__":
    main()
