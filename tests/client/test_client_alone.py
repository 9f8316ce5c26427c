"""The client works without the server's dependencies. It imports only the packages in docs/INSTALLATION.md."""

import re
import subprocess
import sys
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs/INSTALLATION.md"
OF_TRIO = {"attr", "attrs", "idna", "outcome", "sniffio", "sortedcontainers"}
PROGRAM = """
import sys

class Absent:
    def find_spec(self, name, path=None, target=None):
        top = name.partition(".")[0]
        if top not in ALLOWED and top not in sys.stdlib_module_names:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)

sys.meta_path.insert(0, Absent())
import trioetcd.client, trioetcd.client.aio, trioetcd.client.blocking
"""


def test_the_client_imports_only_its_declared_dependencies() -> None:
    found = re.search(r"^\$ pip install (trio .*)$", PAGE.read_text(), re.MULTILINE)
    assert found is not None
    named = set(found[1].split())
    assert "plyvel" not in named
    for allowed, works in ((named, True), (named - {"hpack"}, False)):
        program = f"ALLOWED = {allowed | OF_TRIO | {'trioetcd'}!r}\n{PROGRAM}"
        done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
        assert (done.returncode == 0) is works, done.stderr
