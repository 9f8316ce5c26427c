"""The memory limit and usage that a real member reads."""

import mmap
import os

import pytest

from tests.harness.calls import wait_for
from tests.harness.servers import lone_member, running
from tests.memory.filling import metric
from trioetcd.production import memory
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


@pytest.fixture
def meminfo(tmp_path, monkeypatch):
    (file := tmp_path / "meminfo").write_text("MemTotal:   262144 kB\nMemFree: 9 kB\nAnonPages: 1000 kB\n")
    monkeypatch.setattr(memory, "_MEMINFO", file)


def test_a_proxmox_container_shows_its_limit_only_in_meminfo(tmp_path, meminfo):
    """The limit is on a cgroup above the container's root."""
    assert read(tmp_path, {"membership": "0::/init.scope", "memory.max": "max"}).limit_bytes == 256 << 20


def test_gvisor_counts_mapped_files_as_resident(tmp_path, meminfo):
    assert read(tmp_path, {"statm": "90000 50000 0 0 0 0 0"}).used_bytes == 1000 << 10


@pytest.mark.parametrize(("stated_mib", "limit_mib"), [(0, 256), (100, 100), (512, 256)])
def test_a_stated_limit_can_only_lower_the_limit(tmp_path, meminfo, stated_mib, limit_mib):
    assert read_memory(stated_mib << 20, membership=tmp_path / "none").limit_bytes == limit_mib << 20


@pytest.mark.process
def test_a_member_takes_its_quota_from_the_stated_limit(tmp_path):
    member = lone_member("trioetcd", tmp_path, extra=[f"--memory-limit-bytes={256 << 20}"])
    with running(member):
        assert (
            wait_for(lambda: metric(member, "trioetcd_memory_quota_bytes") or None, "a quota", seconds_max=60) == 2**27
        )
