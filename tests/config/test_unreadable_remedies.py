"""A file that the settings name can be read once the error's remedy has been followed."""

import os
import re
import shlex
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trustme

from tests.harness.namespaces import require_namespaces
from trioetcd.config import ConfigError
from trioetcd.config.client_limits import read_limits_file
from trioetcd.config.new_passwords import read_password_file
from trioetcd.config.sources import gather
from trioetcd.config.tls import NamedFile
from trioetcd.net.tls.files import read_key

SERVICE_USER = 54321
READERS: dict[str, tuple[Callable[[Path], object], Callable[[], bytes]]] = {
    "key": (
        lambda path: read_key(NamedFile("--key-file", path), Path.read_bytes),
        trustme.CA(key_type=trustme.KeyType.ECDSA).private_key_pem.bytes,
    ),
    "password": (lambda path: read_password_file(path, "the password file"), lambda: b"secret"),
    "limits": (lambda path: read_limits_file(path, Path.read_bytes), bytes),
    "configuration": (lambda path: gather({"config-file": str(path)}, {}), lambda: b"name: m1"),
}


@contextmanager
def as_the_service() -> Iterator[None]:
    os.seteuid(SERVICE_USER)
    try:
        yield
    finally:
        os.seteuid(0)


@pytest.mark.parametrize("kind", READERS)
def test_a_relative_path_is_corrected(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    read, content = READERS[kind]
    (tmp_path / "file").write_bytes(content())
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    with pytest.raises(ConfigError, match="; correct the path, which is relative to the working directory"):
        read(Path("file"))
    read(Path("../file"))


@pytest.mark.process
@pytest.mark.parametrize("kind", READERS)
def test_a_file_of_another_user_is_given_to_the_service(kind: str) -> None:
    require_namespaces()  # which implies root
    read, content = READERS[kind]
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:  # only root can enter pytest's
        Path(folder).chmod(0o755)
        path = Path(folder, "a file")
        path.write_bytes(content())
        path.chmod(0o600)
        read(path)  # this also imports what the reader needs, while root still can
        with as_the_service(), pytest.raises(ConfigError) as refused:
            read(path)
        (command,) = re.findall(r"`(chown .*?)`", str(refused.value))
        subprocess.run(shlex.split(command), check=True)
        with as_the_service():
            read(path)
