"""Every release has its archive, and freezing loses nothing."""

from zipfile import ZipFile

import pytest

from tests.compatibility.frozen import archive
from tests.compatibility.frozen.archive import ARCHIVES, HOLDERS, archive_of, freeze, thaw
from tests.harness.releases import RELEASES


def test_every_release_has_an_archive_with_its_sets():
    for release in RELEASES:
        assert archive_of(release).exists(), f"run `python -m tests.compatibility.frozen {release}`"
        with ZipFile(archive_of(release)) as file:
            names = {name.partition("/")[0] for name in file.namelist()}
        assert names == {name for name, holders in HOLDERS.items() if release in holders}, release


def test_the_archives_stay_small():
    assert sum(path.stat().st_size for path in ARCHIVES.iterdir()) < 3_000_000


def test_a_set_is_thawed_as_it_was_and_cannot_contain_a_local_path(tmp_path, monkeypatch):
    monkeypatch.setattr(archive, "ARCHIVES", tmp_path)
    (tmp_path / "written/empty").mkdir(parents=True)
    (tmp_path / "written/000003.log").write_bytes(content := b"\0/scratch" + bytes(5000))
    with pytest.raises(ValueError, match=r"000003\.log of 9\.0\.0 contains"):
        freeze("9.0.0", "set", tmp_path / "written", None, forbidden=[b"/scratch"])
    assert not archive_of("9.0.0").exists()
    for name, expected in (("other", None), ("set", {"a": 1})):
        freeze("9.0.0", name, tmp_path / "written", expected, forbidden=[])
    assert thaw("9.0.0", "set", tmp_path / "thawed").expected == {"a": 1}
    assert (tmp_path / "thawed/000003.log").read_bytes() == content
    assert (tmp_path / "thawed/empty").is_dir()
    assert thaw("9.0.0", "other", tmp_path / "other").expected is None
