"""CPU quotas are detected in cgroup v1 and v2, on the process's own group or an ancestor."""

from pathlib import Path

import pytest

from trioetcd.production.processors import has_quota

V1 = "5:memory:/m\n1:cpu,cpuacct:/a/b\n0::/\n"


@pytest.mark.parametrize(
    ("membership", "files", "expected"),
    [
        ("0::/a/b\n", {"a/b/cpu.max": "max 100000\n", "a/cpu.max": "max 100000\n"}, False),
        ("0::/a/b\n", {"a/b/cpu.max": "50000 100000\n"}, True),
        ("0::/a/b\n", {"a/b/cpu.max": "max 100000\n", "a/cpu.max": "400000 100000\n"}, True),
        ("0::/\n", {"cpu.max": "50000 100000\n"}, True),
        ("0::/of/the/host\n", {"cpu.max": "50000 100000\n"}, True),
        (V1, {"cpu,cpuacct/a/b/cpu.cfs_quota_us": "-1\n"}, False),
        (V1, {"cpu,cpuacct/a/b/cpu.cfs_quota_us": "50000\n"}, True),
        (V1, {"cpu,cpuacct/cpu.cfs_quota_us": "50000\n"}, True),
        ("", {}, False),
    ],
)
def test_a_cgroup_cpu_quota_is_detected(
    tmp_path: Path, membership: str, files: dict[str, str], *, expected: bool
) -> None:
    (tmp_path / "membership").write_text(membership)
    for name, text in files.items():
        file = tmp_path / "cgroups" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    assert has_quota(membership=tmp_path / "membership", cgroups=tmp_path / "cgroups") is expected
