"""The Makefile's choice of Python, and how it creates and repairs environments. The packages are empty stand-ins."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests.harness.servers import REPOSITORY
from tests.harness.tiers import require

pytestmark = pytest.mark.process

PROJECT = """
[build-system]
requires = []
build-backend = "backend"
backend-path = ["."]
"""
BACKEND = """
import os, shutil

def build_editable(folder, *_, **__):
    return os.path.basename(shutil.copy("wheels/project-1-py3-none-any.whl", folder))
"""
PRETENDING = """
import runpy, sys, sysconfig

sysconfig.get_config_vars()
minor, modules, *arguments = sys.argv[1:]
sys.modules.update(dict.fromkeys(modules.split()))
if arguments[0] == "-c":
    sys.version_info = (3, int(minor), 0)
    exec(arguments[1])
else:
    runpy.run_path(arguments[0])  # first imports the standard library, which needs the real version
    sys.argv, sys.version_info = arguments, (3, int(minor), 0)
    runpy.run_path(arguments[0], run_name="__main__")
"""


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    clone = tmp_path / "a clone"
    shutil.copytree(REPOSITORY / "scripts", clone / "scripts")
    shutil.copy(REPOSITORY / "Makefile", clone)
    (clone / "constraints.txt").touch()
    (clone / "pyproject.toml").write_text(PROJECT)
    (clone / "backend.py").write_text(BACKEND)
    (clone / "wheels").mkdir()
    for name in ("project", "plyvel"):
        with ZipFile(clone / f"wheels/{name}-1-py3-none-any.whl", "w") as wheel:
            wheel.writestr(f"{name}.py", "")
            wheel.writestr(f"{name}-1.dist-info/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n")
            wheel.writestr(f"{name}-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
            wheel.writestr(f"{name}-1.dist-info/RECORD", "")
    return clone


def make(clone: Path, *arguments: str, fails: bool = False) -> str:
    # An outer `make` passes its variables through the environment.
    environment = {"PATH": os.environ["PATH"], "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "wheels"}
    command = [require("make"), *arguments]
    done = subprocess.run(command, cwd=clone, env=environment, capture_output=True, text=True, check=False)
    assert bool(done.returncode) == fails, done.stdout + done.stderr
    assert "Traceback" not in done.stderr
    return done.stdout + done.stderr


def fake_python(folder: Path, minor: int, *, without: str = "") -> Path:
    """Create an interpreter that reports another version to the Makefile and its script, and may lack a module."""
    path = folder / f"python3.{minor}-{without}"
    path.write_text(f'#!/bin/sh\nexec {shlex.join([sys.executable, "-c", PRETENDING, str(minor), without])} "$@"\n')
    path.chmod(0o755)
    return path


def create_by_hand(clone: Path, name: str = ".venv") -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", clone / name], check=True)


def can_import(clone: Path, module: str) -> bool:
    return not subprocess.run([clone / ".venv/bin/python", "-c", f"import {module}"], check=False).returncode


@pytest.mark.parametrize(
    ("candidates", "expected"),
    [
        ([(15, ""), (13, ""), (14, "ensurepip"), (14, ""), (14, "curses")], 3),
        ([(13, ""), (14, "ensurepip"), (15, "")], 2),
        ([(13, ""), (14, "ensurepip")], 1),
    ],
    ids=["has a wheel", "can create an environment", "is recent enough"],
)
def test_the_first_python_that_needs_the_least_is_chosen(clone: Path, tmp_path: Path, candidates, expected) -> None:
    pythons = [str(fake_python(tmp_path, minor, without=module)) for minor, module in candidates]
    output = make(clone, "--dry-run", "serve", f"PYTHONS={tmp_path}/missing {' '.join(pythons)}")
    assert f"{pythons[expected]} scripts/environment.py .venv install" in output


def test_an_existing_environment_keeps_its_python(clone: Path, tmp_path: Path) -> None:
    create_by_hand(clone)
    output = make(clone, "--dry-run", "serve", f"PYTHONS={fake_python(tmp_path, 14)}")
    assert ".venv/bin/python scripts/environment.py .venv install" in output


@pytest.mark.parametrize("target", ["serve", "test"])
@pytest.mark.parametrize(
    ("minor", "without", "compiler", "remedy"),
    [
        (13, "", "true", "Python 3.14 or newer is required"),
        (14, "ensurepip", "true", "sudo apt-get install python3.14-venv"),
        (15, "", "no-such-compiler", "sudo apt-get install g++ libleveldb-dev"),
        (15, "", "false", "sudo apt-get install g++ libleveldb-dev"),
    ],
)
def test_a_missing_prerequisite_is_named_before_anything_is_installed(
    clone: Path, tmp_path: Path, target: str, minor: int, without: str, compiler: str, remedy: str
) -> None:
    python = fake_python(tmp_path, minor, without=without)
    assert remedy in make(clone, target, f"PYTHON={python}", f"CXX={compiler}", fails=True)
    assert not (clone / ".venv").exists()


def test_plyvel_is_built_once_and_only_if_it_has_no_wheel(clone: Path, tmp_path: Path) -> None:
    make(clone, ".venv/ready-to-serve", f"PYTHON={fake_python(tmp_path, 14)}", "CXX=false")
    assert not can_import(clone, "plyvel")
    python = f"PYTHON={fake_python(tmp_path, 15)}"
    make(clone, ".venv/ready-to-serve", python, "CXX=true")
    assert can_import(clone, "plyvel")
    assert "install" not in make(clone, ".venv/ready-to-serve", python, "CXX=false")


def test_an_unfinished_setup_is_completed(clone: Path) -> None:
    create_by_hand(clone)  # as `python -m venv` leaves it if ensurepip is missing
    (clone / ".venv/bin/activate").unlink()
    (packages,) = clone.glob(".venv/lib/*/site-packages")
    for name in ("pip", "plyvel"):  # as an interrupted pip leaves them
        (packages / f"{name}-1.dist-info").mkdir()
        (packages / f"{name}-1.dist-info/METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n")
    (packages / "pip").mkdir()
    (clone / "backend.py").write_text("raise SystemExit(1)")
    make(clone, ".venv/ready", fails=True)
    (clone / "backend.py").write_text(BACKEND)
    make(clone, ".venv/ready")
    assert can_import(clone, "project")
    assert (clone / ".venv/bin/activate").exists()
    assert not (packages / "plyvel-1.dist-info").exists()


@pytest.mark.parametrize("is_installed", [True, False])
def test_an_environment_of_another_python_is_refused(clone: Path, tmp_path: Path, is_installed: bool) -> None:
    (clone / ".venv/bin").mkdir(parents=True)
    (clone / ".venv/created-by-make").touch()
    (clone / ".venv/bin/python").symlink_to(other := tmp_path / "other")
    if is_installed:
        other.write_text("#!/bin/sh\necho Python 3.12.1 in /opt\n")
        other.chmod(0o755)
    python = f"PYTHON={fake_python(tmp_path, 14)}"
    output = make(clone, "test", python, fails=True)
    assert ("uses Python 3.12.1 in /opt" if is_installed else "no longer installed") in output
    make(clone, "has-python", python, *re.findall(r"add (VENV=\S+)", output))
    make(clone, *re.findall("`make (clean)`", output), "has-python", python)
    assert not (clone / ".venv").exists()


def test_clean_removes_only_environments_that_make_created(clone: Path, tmp_path: Path) -> None:
    make(clone, ".venv/3.14/ready", "VENV=.venv/3.14", f"PYTHON={fake_python(tmp_path, 14)}")
    for name in (".venv/mine", "mine"):
        create_by_hand(clone, name)
        assert f"{name} is kept" in make(clone, "clean", f"VENV={name.partition('/')[0]}", fails=True)
        shutil.rmtree(clone / name)
    make(clone, "clean")
    assert not (clone / ".venv").exists()


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("serve", {"."}),
        ("format", {"format"}),
        ("docs", {".", "docs"}),  # the site has the help of every command
        ("lint", {".", "lint"}),
        ("test", {".", "lint", "test"}),
        ("bench", {".", "lint", "test", "bench"}),
    ],
)
def test_a_target_installs_only_what_it_needs(clone: Path, target: str, expected: set[str]) -> None:
    output = make(clone, "--dry-run", target, "PYTHON=python3")
    assert set(re.findall(r"--(?:group|editable) (\S+)", output)) == expected
