"""With glibc, `serve` reuses freed memory instead of faulting it in again."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")

PROGRAM = """
import os, resource
from trioetcd.cli.process.allocator import tune_allocator

def count_faults():
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    buffers = [b"x" * (1 << 20) for _ in range(8)]
    del buffers
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before

tune_allocator(os.environ)
first = count_faults()
print(sum(count_faults() for _ in range(10)) / first)
"""


@pytest.mark.parametrize(
    ("environment", "is_reused"),
    [
        ({}, True),
        ({"MALLOC_TRIM_THRESHOLD_": "131072"}, False),
        ({"GLIBC_TUNABLES": "glibc.malloc.arena_max=2"}, False),
    ],
)
def test_malloc_reuses_freed_buffers_unless_environment_variables_override_the_tuning(environment, is_reused) -> None:
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, text=True)
    assert (float(output) < 1) == is_reused
