"""docs/FLAGS.md matches the flag definitions."""

import re
import subprocess

import pytest

from scripts.flag_tables import PAGE, render
from tests.harness.servers import command_of, etcd_binary
from trioetcd.config.flags import BY_NAME


def test_the_configuration_docs_match_the_flag_definitions() -> None:
    assert PAGE.read_text() == render(), "docs/FLAGS.md is out of date: run `make generate`"


@pytest.mark.conformance
@pytest.mark.parametrize("kind", ["etcd", "newest-etcd"])
def test_every_etcd_flag_is_recognized(kind: str) -> None:
    if kind == "etcd" and etcd_binary() is None:
        pytest.skip("etcd is not installed, so its flags cannot be listed")
    done = subprocess.run([*command_of(kind), "--help"], capture_output=True, text=True, check=True)
    names = set(re.findall(r"^ *--([a-zA-Z0-9-]+)", done.stdout + done.stderr, re.MULTILINE))
    assert len(names) > 80
    assert names <= BY_NAME.keys()
