"""The memory limit and usage that a real member reads."""

from __future__ import annotations

import mmap
import os

import pytest

from trioetcd.production.memory import read_memory

MACHINE = os.sysconf("SC_PHYS_PAGES") * mmap.PAGESIZE
V1, UNLIMITED = "memory/memory.limit_in_bytes", 9223372036854771712


def read(folder, files):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"{content}\n")
    return read_memory(membership=folder / "membership", cgroups=folder, statm=folder / "statm")


@pytest.mark.parametrize(
    ("membership", "files", "limit"),
    [
        ("0::/", {"memory.max": "max"}, MACHINE),
        ("0::/", {"memory.max": 500, "memory.high": 400}, 400),
        ("0::/a/b", {"a/b/memory.max": 900, "a/memory.max": 500, "a/other/memory.max": 100}, 500),
        ("4:memory:/\n1:cpu:/a\n0::/", {V1: UNLIMITED, "memory/a/memory.limit_in_bytes": 100}, MACHINE),
        ("4:memory:/only/on/the/host", {V1: 500}, 500),
        ("4:memory:/a", {V1: UNLIMITED, "memory/memory.stat": "rss 1\nhierarchical_memory_limit 500\nswap 2"}, 500),
    ],
)
def test_the_smallest_limit_applies(tmp_path, membership, files, limit):
    assert read(tmp_path, files | {"membership": membership}).limit_bytes == limit


def test_usage_is_unknown_without_proc_and_omits_mapped_files(tmp_path):
    assert read(tmp_path, {}) == (MACHINE, None)
    assert read(tmp_path, {"statm": "900 500 300 1 0 400 0"}).used_bytes == 200 * mmap.PAGESIZE
