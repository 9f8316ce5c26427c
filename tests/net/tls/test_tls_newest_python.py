"""The certificate matrix also holds on the newest Python, whose `ssl` module verifies more strictly since 3.13."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.harness import installs
from tests.installation.environments import NEWEST_PYTHON, PINNED, ROOT, install, run


@pytest.mark.long  # depends on what other projects have published
@pytest.mark.process
@pytest.mark.timeout(900)
@pytest.mark.skipif(sys.version_info >= (3, 13), reason="the matrix runs on this Python directly")
def test_the_certificate_verification_tests_pass_on_the_newest_python(tmp_path: Path) -> None:
    base = installs.python(NEWEST_PYTHON)
    tools = ("pytest", "pytest-trio", "pytest-timeout", "trustme")
    python = install(tmp_path, *PINNED, "--requirements", ROOT / "pyproject.toml", *tools, python=base)
    matrix = Path(__file__).with_name("test_tls_matrix.py")
    run(python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-m", "not conformance", matrix, cwd=ROOT)
