"""The built wheel, installed into new environments outside the checkout. These tests need a package index."""

import json
import os
import re
import shutil
import subprocess
import sys
from importlib.metadata import distribution
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests.harness import installs
from tests.harness.object_storage import BUCKET, client_environment, explicit_client, new_key, s3_server
from tests.harness.servers import lone_member, running
from tests.harness.tiers import require
from tests.installation.environments import NEWEST_PYTHON, PINNED, ROOT, install, run, uv

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

SMOKE = Path(__file__).with_name("smoke.py")
USAGE = Path(__file__).with_name("typed_usage.py")
NEWEST_WITH_LEVELDB = "3.14"
USES_THE_PLUGIN = """
import subprocess, sys

def test_the_cli(etcd):
    command = [sys.executable, "-m", "trioetcd", "--endpoints", etcd.endpoints[0], "put", "k", "v"]
    subprocess.run(command, check=True)
    with etcd.connect() as client:
        assert client.get_value("k") == b"v"
"""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("wheel")
    uv("build", "--wheel", "--python", sys.executable, "--out-dir", folder, ROOT)
    return next(folder.glob("*.whl"))


@pytest.mark.always
def test_the_wheel_ships_the_license_and_the_notice(wheel: Path) -> None:
    with ZipFile(wheel) as archive:
        assert {Path(name).name for name in archive.namelist() if "/licenses/" in name} == {"LICENSE", "NOTICE"}


@pytest.fixture(scope="module")
def python(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The interpreter of a new project, with the libraries that the examples use."""
    return install(
        tmp_path_factory.mktemp("project"), wheel, *PINNED, "pytest", "aetcd", "etcd3gw", "fastapi", "uvicorn"
    )


def mypy_errors(python: Path, folder: Path) -> dict[tuple[str, int], str]:
    command = [sys.executable, "-m", "mypy", "--strict", "--output=json", "--python-executable", python, "."]
    found = [json.loads(line) for line in run(*command, cwd=folder, status=1).splitlines()]
    return {(one["file"], one["line"]): one["message"] for one in found if one["severity"] == "error"}


def pyright_errors(python: Path, folder: Path) -> dict[tuple[str, int], str]:
    # The package's own launcher would check for updates, and download Node if it is missing.
    script = distribution("pyright").locate_file("pyright/dist/index.js")
    output = run(require("node"), script, "--outputjson", "--pythonpath", python, cwd=folder, status=1)
    found = json.loads(output)["generalDiagnostics"]
    return {(Path(one["file"]).name, one["range"]["start"]["line"] + 1): one["message"] for one in found}


@pytest.mark.parametrize("check", [mypy_errors, pyright_errors], ids=["mypy", "pyright"])
def test_type_checkers_accept_the_examples_and_report_deliberate_type_errors(
    python: Path, tmp_path: Path, check
) -> None:
    pages = "\n".join(page.read_text() for page in (ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md"))))
    for number, code in enumerate(re.findall(r"^```python(?: embedded)?\n(.*?)^```$", pages, re.MULTILINE | re.DOTALL)):
        (tmp_path / f"documented_{number}.py").write_text(code)
    for program in (USAGE, *(ROOT / "examples").glob("*.py")):
        if not program.name.startswith("test_"):
            shutil.copy(program, tmp_path)
    lines = enumerate(USAGE.read_text().splitlines(), 1)
    mistakes = {(USAGE.name, number) for number, line in lines if line.endswith("# mistake")}
    errors = check(python, tmp_path)
    assert {place: text for place, text in errors.items() if place not in mistakes} == {}
    assert errors.keys() == mistakes


@pytest.mark.always
def test_pytest_snippets_from_the_docs_and_the_examples_pass_in_a_new_project(python: Path, tmp_path: Path) -> None:
    pages = "\n".join((ROOT / page).read_text() for page in ("README.md", "docs/PYTEST.md"))
    for number, code in enumerate(re.findall(r"^```python testing\n(.*?)^```$", pages, re.MULTILINE | re.DOTALL)):
        (tmp_path / f"test_{number}.py").write_text(code)
    for example in (ROOT / "examples").glob("*.py"):
        shutil.copy(example, tmp_path)
    output = run(python, "-m", "pytest", "-v", "--strict-markers", cwd=tmp_path)
    assert "test_partition_exposes_an_unfenced_lock[False-stale] PASSED" in output
    assert "skipped" not in output


def test_client_and_server_work_with_the_minimum_declared_dependency_versions(wheel: Path, tmp_path: Path) -> None:
    lowest = ("--resolution=lowest-direct", "--only-binary=:all:", "--requirements", ROOT / "pyproject.toml")
    python = install(tmp_path, wheel, *lowest)
    (click_minimum,) = re.findall(r'"click>=([\d.]+)', (ROOT / "pyproject.toml").read_text())
    assert f"click=={click_minimum}" in uv("pip", "freeze", "--python", python)
    run(python, SMOKE, "client", "server", cwd=tmp_path)


@pytest.mark.parametrize("installer", ["pip", "uv"])
def test_the_suggested_commands_install_the_backup_extra(wheel: Path, tmp_path: Path, installer: str) -> None:
    python = install(tmp_path / "a project", wheel, *PINNED, *(["pip"] if installer == "pip" else []))
    key = new_key(tmp_path / "key")
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"  # has uv, and another environment's pip
    with running(member := lone_member("trioetcd", tmp_path)), s3_server(tmp_path / "s3") as port:
        save = [python, "-m", "trioetcd", "snapshot", "save", f"s3://{BUCKET}/saved", "--recipient", key]
        save += ["--endpoints", member.client_url]
        environment = client_environment(f"http://127.0.0.1:{port}")
        for package in ("pyrage", "obstore"):
            refused = subprocess.run(save, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
            (command,) = re.findall(f"needs {package}.*`(.*)`", refused.stderr)
            run("env", f"PATH={path}", "sh", "-c", command, cwd=tmp_path)
        subprocess.run(save, cwd=tmp_path, env=environment, check=True)
        assert bytes(explicit_client(port, seconds_max=60).get("saved").bytes()).startswith(b"age-encryption.org")


def test_the_server_works_with_the_newest_dependencies(wheel: Path, tmp_path: Path) -> None:
    python = install(tmp_path, wheel, python=installs.python(NEWEST_WITH_LEVELDB))
    run(python, SMOKE, "client", "server", cwd=tmp_path)


def test_the_model_based_storage_test_passes_with_the_plyvel_next_package(wheel: Path, tmp_path: Path) -> None:
    require("cc")
    python = install(tmp_path, wheel, *PINNED, python=installs.python(NEWEST_WITH_LEVELDB))
    assert "passed on LevelDB 1.23" in run(python, "-m", "tests.storage.model", "--seed=100", "--count=8", cwd=ROOT)


def test_the_client_installs_and_runs_on_the_newest_python_without_a_compiler(
    wheel: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    base = installs.python(NEWEST_PYTHON)
    for compiler in ("CC", "CXX", "RUSTC"):
        monkeypatch.setenv(compiler, "false")
    python = install(tmp_path, wheel, *PINNED, "--no-cache", "pytest", python=base)
    run(python, SMOKE, "client", cwd=tmp_path)
    (tmp_path / "test_plugin.py").write_text(USES_THE_PLUGIN)
    assert "1 passed" in run(python, "-m", "pytest", "-W", "error", cwd=tmp_path)
    serve = subprocess.run([python, "-m", "trioetcd", "serve"], cwd=tmp_path, capture_output=True, check=False)
    assert serve.returncode == 1
    assert f"with Python {NEWEST_WITH_LEVELDB}".encode() in serve.stderr
    assert not (tmp_path / "default.trioetcd").exists()


@pytest.mark.parametrize("version", [NEWEST_WITH_LEVELDB, NEWEST_PYTHON])
@pytest.mark.parametrize(
    "platform", ["x86_64-manylinux_2_28", "aarch64-manylinux_2_28", "aarch64-apple-darwin", "x86_64-pc-windows-msvc"]
)
def test_installing_needs_no_compiler(platform: str, version: str) -> None:
    target = (f"--python-platform={platform}", f"--python-version={version}", "--python", sys.executable)
    resolved = uv("pip", "compile", "--only-binary=:all:", *target, *PINNED, ROOT / "pyproject.toml")
    assert ("\nplyvel" in resolved) == ("windows" not in platform and version == NEWEST_WITH_LEVELDB)


@pytest.mark.parametrize("version", [NEWEST_WITH_LEVELDB, NEWEST_PYTHON])
def test_the_dependencies_of_make_test_need_no_compiler(version: str) -> None:
    target = ("--python-platform=x86_64-manylinux_2_28", f"--python-version={version}", "--python", sys.executable)
    groups = (f"--group={ROOT}/pyproject.toml:{name}" for name in ("test", "lint"))
    pure_python = (f"--no-binary={name}" for name in ("python-etcd", "etcd3-py", "ydiff"))
    assert "\npytest==" in uv("pip", "compile", "--only-binary=:all:", *pure_python, *target, *PINNED, *groups)
