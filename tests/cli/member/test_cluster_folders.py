"""A folder of `trioetcd cluster` keeps to its own data, however it is edited, saved, copied, moved or linked."""

import errno
import json
import os
import shutil
import subprocess
import time
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from unittest.mock import Mock

import pytest
import yaml

from tests.harness.servers import trioetcd_command
from trioetcd.cli.member.config_listing import write_configuration
from trioetcd.cli.member.local_cluster import configure
from trioetcd.config import ConfigError
from trioetcd.config.build import member_config
from trioetcd.config.layout import Layout
from trioetcd.config.sources import gather


def start(folder, size=1):
    """Return the configuration with which the first member would start."""
    with ExitStack() as reserved:
        member, *_ = configure(size, Path(folder), {}, reserved)
    return member_config(gather({"config-file": str(member.file)}, {}))


def segment(config):
    return Layout(config.data_dir, config.wal_dir).wal / "0.wal"


def created(name="original"):
    """Stand in for a first run, and return the folder."""
    segment(config := start(name)).parent.mkdir(parents=True)
    segment(config).write_text("data")
    (config.data_dir.parent / "m1.log").touch()
    return Path(name).absolute()


def load(folder):
    return yaml.safe_load((folder / "m1.yaml").read_bytes())


def edit(folder, **changes):
    """A value of None removes the setting."""
    settings = load(folder) | {name.replace("_", "-"): value for name, value in changes.items()}
    lines = [f"{name}: {json.dumps(value, default=str)}\n" for name, value in settings.items() if value is not None]
    (folder / "m1.yaml").write_text("".join(lines))


def move_data(folder, target):
    target.parent.mkdir(parents=True, exist_ok=True)
    (folder / "m1").rename(target)
    edit(folder, data_dir=target)


def move_wal(folder, target):
    (folder / "m1/member/wal").rename(target)
    edit(folder, wal_dir=target)


def link_out(path):
    path.symlink_to(path.rename(Path("elsewhere").absolute()))


def forget(folder):
    """Leave only what release 0.8.0 wrote."""
    (folder / "trioetcd-location").unlink(missing_ok=True)


def contents(folder):
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def copy(folder, target):
    return shutil.copytree(folder, Path(target).absolute(), symlinks=True)


def move(folder, target):
    return folder.rename(Path(target).absolute())


def run(folder):
    start(folder)
    return folder


def copy_and_delete(folder):
    target = copy(folder, "new")
    shutil.rmtree(folder)
    return target


def copy_and_delete_configuration(folder):
    target = copy(folder, "new")
    (folder / "m1.yaml").unlink()
    return target


def move_and_start_a_member(folder):
    """`serve --config-file` has recreated the former data directory."""
    target = move(folder, "new")
    (folder / "m1/member").mkdir(parents=True)
    return target


def move_and_reuse(folder):
    target = move(folder, "new")
    created(folder)
    return target


def move_behind_a_link(folder):
    folder.symlink_to(target := move(folder, "new"))
    start(target)
    folder.unlink()
    return target


def move_up(folder):
    for path in [*folder.iterdir()]:
        path.rename(path.name)
    return Path.cwd()


def swap(folder):
    other, target = created("other"), move(folder, "aside")
    move(other, folder)
    return move(target, other)


def copy_and_restore_configuration(folder):
    target = run(copy(folder, "new"))
    shutil.copy(folder / "m1.yaml", target)
    return target


def link_to(folder):
    Path("link").symlink_to(folder)
    return Path("link").absolute()


JOURNEYS = {
    "left in place": lambda folder: folder,
    "copied": lambda folder: copy(folder, "new"),
    "copied to a longer name": lambda folder: copy(folder, f"{folder}-2"),
    "copied into itself": lambda folder: move(copy(folder, "new"), folder / "backup"),
    "copied twice": lambda folder: copy(copy(folder, "between"), "new"),
    "copied, run and copied": lambda folder: copy(run(copy(folder, "between")), "new"),
    "copied, and the original deleted": copy_and_delete,
    "copied, and the original's YAML deleted": copy_and_delete_configuration,
    "copied, run, and given the original's YAML": copy_and_restore_configuration,
    "moved": lambda folder: move(folder, "new"),
    "moved to an odd name": lambda folder: move(folder, "é: #\"a' \\\N{NO-BREAK SPACE}\N{ROCKET}\x85b"),
    "moved, run and moved": lambda folder: move(run(move(folder, "between")), "new"),
    "moved, run and moved back": lambda folder: move(run(move(folder, "between")), folder),
    "moved, and a member started": move_and_start_a_member,
    "moved, and the name reused": move_and_reuse,
    "moved behind a link that is later removed": move_behind_a_link,
    "moved to its parent": move_up,
    "swapped with another": swap,
    "linked": link_to,
    "copied and linked": lambda folder: link_to(copy(folder, "new")),
}
EDITS = {
    "none": lambda _: None,
    "log elsewhere": lambda folder: edit(folder, log_outputs=folder.parent / "all.log"),
    "log renamed": lambda folder: edit(folder, log_outputs=folder / "first.log"),
    "log on stderr": lambda folder: edit(folder, log_outputs=None),
    "two logs": lambda folder: edit(folder, log_outputs=f"stderr, {folder}/m1.log"),
    "list of logs": lambda folder: edit(folder, log_outputs=["stderr", folder / "m1.log"]),
    "audit log": lambda folder: edit(folder, audit_log=folder / "audit.log"),
    "data renamed": lambda folder: move_data(folder, folder / "data/first"),
    "WAL apart": lambda folder: move_wal(folder, folder / "wal"),
    "final slash": lambda folder: edit(folder, data_dir=f"{folder}/m1/"),
    "relative": lambda folder: edit(folder, data_dir="original/m1"),
    "home": lambda folder: edit(folder, data_dir="~/original/m1"),
    "another token": lambda folder: edit(folder, initial_cluster_token="mine"),
}
SAVES = {
    "no quotes": lambda settings: yaml.safe_dump(settings).encode(),
    "single quotes": lambda settings: yaml.safe_dump(settings, default_style="'").encode(),
    "folded": lambda settings: yaml.safe_dump(settings, default_style=">").encode(),
    "wrapped": lambda settings: yaml.safe_dump(settings, default_style='"', width=20).encode(),
    "flow": lambda settings: yaml.safe_dump(settings, default_flow_style=True).encode(),
    "JSON": lambda settings: json.dumps(settings, indent="\t").replace("/", "\\/").encode(),
    "CRLF and BOM": lambda settings: yaml.safe_dump(settings, line_break="\r\n").encode("utf-8-sig"),
    "UTF-16": lambda settings: yaml.safe_dump(settings).encode("utf-16"),
    "tabs": lambda settings: yaml.safe_dump(settings).replace(": ", ":\t").encode(),
    "anchor": lambda settings: yaml.safe_dump(settings).replace("data-dir:", "data-dir: &data").encode(),
    "merge": lambda settings: f"<<: {json.dumps(settings)}".encode(),
}


def assert_uses_own_data(original, folder):
    before = contents(original) if original.resolve() not in (folder.resolve(), *folder.parents) else None
    config = start(folder)
    assert segment(config).read_text() == "data"
    written = [config.data_dir, segment(config), *config.log.outputs]
    written.append(gather({"config-file": str(folder / "m1.yaml")}, {}).text("audit-log"))
    for path in map(Path, written):
        assert path.name in ("", "stderr", "all.log") or path.resolve().is_relative_to(folder.resolve())
    assert before is None or folder in original.parents or contents(original) == before
    settled = contents(folder)
    start(folder)
    assert contents(folder) == settled


@pytest.mark.parametrize(
    ("change", "journey"),
    sorted({*product(EDITS, ["copied", "moved"]), *product(["log elsewhere", "another token"], JOURNEYS)}),
)
def test_an_edited_folder_uses_its_own_data(change, journey, monkeypatch):
    monkeypatch.setenv("HOME", str(Path.cwd()))
    EDITS[change](original := created())
    assert_uses_own_data(original, JOURNEYS[journey](original))


@pytest.mark.parametrize("travel", [copy, move])
@pytest.mark.parametrize("is_original", [True, False])
@pytest.mark.parametrize("change", EDITS)
def test_a_folder_of_an_earlier_release_uses_its_own_data(change, is_original, travel, monkeypatch):
    """The token names the folder in which the cluster was created, which may be several copies ago."""
    monkeypatch.setenv("HOME", str(Path.cwd()))
    forget(original := created() if is_original else run(move(created("first"), "original")))
    EDITS[change](original)
    assert_uses_own_data(original, travel(original, "new"))


@pytest.mark.parametrize("travel", [copy, move])
@pytest.mark.parametrize("save", SAVES)
def test_a_file_that_was_saved_in_another_style_is_corrected(save, travel):
    settings = load(original := created("the original"))
    (original / "m1.yaml").write_bytes(SAVES[save](settings))
    assert_uses_own_data(original, folder := travel(original, "new"))
    assert start(folder).initial_cluster_token == str(original)  # a member that is wiped needs it


def test_comments_and_permissions_are_kept():
    file = move(created(), "new") / "m1.yaml"
    file.write_text(text := "# mine\n" + file.read_text().replace('/m1"', '/m1"  # the data'))
    file.chmod(0o640)
    start("new")
    assert (file.read_text(), file.stat().st_mode & 0o777) == (text.replace("original/m1", "new/m1"), 0o640)


def test_files_that_a_member_reads_move_with_the_folder():
    (original := created()).joinpath("limits.yaml").touch()
    edit(original, client_limits_file=original / "limits.yaml")
    start(folder := move(original, "new"))
    assert load(folder)["client-limits-file"] == str(folder / "limits.yaml")


OUTSIDE = {
    "data": lambda folder: move_data(folder, folder.parent / "elsewhere"),
    "WAL": lambda folder: move_wal(folder, folder.parent / "elsewhere"),
    "linked data": lambda folder: link_out(folder / "m1"),
    "linked member": lambda folder: link_out(folder / "m1/member"),
    "linked WAL": lambda folder: link_out(folder / "m1/member/wal"),
    "linked YAML": lambda folder: link_out(folder / "m1.yaml"),
}


@pytest.mark.parametrize("place", OUTSIDE)
def test_a_moved_folder_keeps_what_it_has_outside(place):
    OUTSIDE[place](original := created())
    assert segment(start(move(original, "new"))).read_text() == "data"


@pytest.mark.parametrize("place", OUTSIDE)
def test_a_copy_that_shares_something_outside_is_refused_until_it_has_its_own(place):
    OUTSIDE[place](original := created())
    folder, before = copy(original, "new"), load(original)
    with pytest.raises(ConfigError, match=f"shares .* with the cluster in {original}"):
        start(folder)
    assert load(original) == before
    if "linked" in place:
        shutil.rmtree(folder)
        shutil.copytree(original, folder, symlinks=False)
    else:
        edit(folder, **{f"{place.lower()}_dir": shutil.copytree("elsewhere", folder / "own")})
    assert_uses_own_data(original, folder)


@pytest.mark.parametrize("link", [os.link, os.symlink])
def test_a_copy_that_consists_of_links_is_refused(link):
    before = contents(original := created())
    shutil.copytree(original, "new", copy_function=link)
    with pytest.raises(ConfigError, match="shares"):
        start("new")
    assert contents(original) == before


def test_a_copy_takes_over_shared_data_once_the_original_is_deleted():
    OUTSIDE["data"](original := created())
    assert segment(start(copy_and_delete(original))).read_text() == "data"


@pytest.mark.parametrize("is_older", [False, True])
def test_yaml_files_that_were_moved_without_the_data_still_use_it(is_older):
    folder = move(original := created(), "new")
    original.mkdir()
    move(folder / "m1", original / "m1")
    if is_older:
        forget(folder)
    assert start(folder).data_dir == start(folder).data_dir == original / "m1"


def test_a_copy_without_data_starts_a_cluster_of_its_own():
    shutil.rmtree((folder := copy(created(), "new")) / "m1")
    assert start(folder).data_dir == folder / "m1"


def test_paths_relative_to_the_folder_stay_relative(monkeypatch):
    edit(original := created(), data_dir="m1", log_outputs="m1.log")
    monkeypatch.chdir(copy(original, "new"))
    assert start(".").data_dir == Path("m1")


@pytest.mark.parametrize("has_log", [False, True])
def test_an_edit_that_leaves_the_data_behind_is_obeyed_with_a_warning(has_log, capsys):
    folder, fast = run(move(created(), "new")), Path("fast").absolute()
    edit(folder, data_dir=fast / "m1", log_outputs=fast / "m1.log" if has_log else None)
    assert start(folder).data_dir == fast / "m1"
    assert f"set data-dir to {folder / 'm1'}" in capsys.readouterr().err
    edit(folder, data_dir=folder / "m1")
    assert (segment(start(folder)).exists(), capsys.readouterr().err) == (True, "")


def test_a_folder_may_use_the_data_in_a_copy_of_itself():
    fast = copy(original := created(), "fast")
    edit(original, data_dir=fast / "m1")
    assert start(original).data_dir == fast / "m1"


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("move_out", [move_data, move_wal])
def test_a_copy_may_keep_its_own_data_inside_the_original(move_out, is_older):
    """The original may be a project's directory, after `--folder .`."""
    folder = run(copy(original := created(), "new"))
    move_out(folder, original / "of-the-copy")
    (original / "logs").mkdir()
    edit(folder, log_outputs=original / "logs/copy.log")
    if is_older:
        forget(folder)
    before = load(folder)
    assert (segment(start(folder)).exists(), load(folder)) == (True, before)


@pytest.mark.parametrize("change", ["none", "data renamed"])
def test_a_copy_without_data_does_not_use_the_data_of_its_original(change):
    EDITS[change](original := created())
    inner = Path(load(original)["data-dir"]).relative_to(original)
    shutil.rmtree((folder := copy(original, "new")) / inner)
    if change == "none":
        edit(original, data_dir=copy(original / "m1", "fast"))
    assert start(folder).data_dir == folder / inner


@pytest.mark.parametrize("number", [errno.EACCES, errno.EROFS])
def test_a_read_only_folder_of_an_earlier_release_runs_on_data_outside_it(number, monkeypatch):
    OUTSIDE["data"](folder := created())
    forget(folder)
    monkeypatch.setattr(Path, "write_bytes", Mock(side_effect=OSError(number, os.strerror(number))))
    assert segment(start(folder)).exists()


def test_a_folder_that_was_moved_to_a_name_with_a_comma_is_refused():
    folder = move(created(), "a,b")
    with pytest.raises(ConfigError, match="contains a comma"):
        start(folder)
    assert segment(start(move(folder, "ab"))).exists()


def test_a_missing_yaml_file_is_named():
    start("folder", 3)
    aside = Path("folder/m2.yaml").rename("folder/m2.yml")
    with pytest.raises(ConfigError, match=r"folder/m2\.yaml is missing"):
        start("folder", 3)
    aside.rename("folder/m2.yaml")
    assert start("folder", 3).name == "m1"


@pytest.mark.parametrize("travel", [copy, move])
def test_a_folder_that_was_created_from_its_subdirectory_uses_its_own_data(travel):
    Path("original/inside").mkdir(parents=True)
    created("original/inside/..")
    original = Path("original").absolute()
    assert_uses_own_data(original, travel(original, "new"))


@pytest.mark.parametrize("spelling", ["new", "link", "original/../new"])
def test_a_folder_still_runs_after_it_was_copied_to_its_former_location(spelling):
    folder = run(move(created(), "new"))
    copy(folder, "original")
    link_to(folder)
    assert start(spelling).data_dir == folder / "m1"


def test_a_folder_is_corrected_once_the_directory_from_which_it_was_created_is_gone():
    Path("sibling").mkdir()
    created("sibling/../original")
    Path("sibling").rmdir()
    assert segment(start("original")).read_text() == "data"


@pytest.mark.parametrize("flag", ["audit-log", "client-limits-file"])
def test_a_copy_keeps_a_path_that_its_command_line_repeats(flag):
    (original := created()).joinpath("file").touch()
    edit(original, **(flags := {flag: str(original / "file")}))
    folder = copy(original, "new")
    for _ in range(2):
        with ExitStack() as reserved:
            configure(1, folder, flags, reserved)
    assert (load(folder)[flag], load(folder)["data-dir"]) == (flags[flag], str(folder / "m1"))


@pytest.mark.parametrize("transfer", [shutil.copytree, shutil.move])
@pytest.mark.parametrize("has_location", [True, False])
def test_a_member_of_a_copy_that_starts_from_its_file_uses_the_copy(capsys, transfer, has_location):
    original, copy = created(), Path("copy").absolute()
    transfer(original, copy)
    if not has_location:
        forget(copy)
    assert write_configuration({"config-file": "copy/m1.yaml"}, {}) == 0
    shown = yaml.safe_load(capsys.readouterr().out)
    assert shown["data-dir"] == str(copy / "m1")
    assert str(copy / "m1.log") in shown["log-outputs"]


def test_a_members_file_without_its_folder_keeps_its_paths(capsys):
    original = created()
    shutil.copy(original / "m1.yaml", ".")
    assert write_configuration({"config-file": "m1.yaml"}, {}) == 0
    assert yaml.safe_load(capsys.readouterr().out)["data-dir"] == str(original / "m1")


@pytest.mark.process
def test_serving_a_copy_leaves_the_original_unchanged():
    start("original")
    shutil.copytree("original", "copy")
    with subprocess.Popen([*trioetcd_command(), "--config-file=copy/m1.yaml"]) as member:
        while member.poll() is None and not (started := [*Path().glob("*/m1/member")]):
            time.sleep(0.05)
        member.kill()
    assert started == [Path("copy/m1/member")]
    assert not Path("original/m1.log").exists()
