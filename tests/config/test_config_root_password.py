"""The sources of root's initial password, and the warnings about them."""

import codecs

import pytest

from trioetcd.cli.member.config_listing import write_configuration
from trioetcd.config import StartRefused
from trioetcd.config.build import member_config
from trioetcd.config.image import IN_IMAGE
from trioetcd.config.sources import gather

FLAG = "initial-root-password-file"
IMAGE = {IN_IMAGE: "true"}
SECRET = "marker5ecret"


def password_of(flags, environment):
    password = member_config(gather(flags, environment)).initial_root_password
    return password and password.load().require()


@pytest.fixture
def file(tmp_path):
    (path := tmp_path / "password").write_text("from the file\n")
    return str(path)


@pytest.mark.parametrize("text", ["pä ss", "pä ss\n", "pä ss\r\n", "\ufeffpä ss\r\n"])
def test_a_final_newline_and_a_byte_order_mark_are_not_part_of_the_password(tmp_path, text):
    (path := tmp_path / "password").write_bytes(text.encode())
    assert password_of({FLAG: str(path)}, {}) == "pä ss"
    assert password_of({}, IMAGE | {"ETCD_ROOT_PASSWORD": text}) == "pä ss"


@pytest.mark.parametrize(
    ("content", "problem"),
    [(None, "cannot be read"), (b"", "is empty"), (codecs.BOM_UTF8 + b"\r\n", "is empty"), (b"x" * 73, "72 bytes")],
)
def test_an_unusable_file_is_refused_only_when_it_is_needed(tmp_path, content, problem):
    path = tmp_path / "password"
    if content is not None:
        path.write_bytes(content)
    loaded = member_config(gather({}, IMAGE | {"ETCD_ROOT_PASSWORD_FILE": str(path)})).initial_root_password.load()
    with pytest.raises(StartRefused, match=f"ETCD_ROOT_PASSWORD_FILE=.*password .*{problem}"):
        loaded.require()


@pytest.mark.parametrize("text", [SECRET * 7, f"{SECRET}\udcff", "\n"])
def test_an_unusable_variable_is_refused_without_its_value(text):
    with pytest.raises(StartRefused, match="ETCD_ROOT_PASSWORD ") as raised:
        password_of({}, IMAGE | {"ETCD_ROOT_PASSWORD": text})
    assert SECRET not in str(raised.value)


def test_the_flag_precedes_the_file_variable_which_precedes_the_password_variable(file):
    both = IMAGE | {"ETCD_ROOT_PASSWORD": SECRET, "ETCD_ROOT_PASSWORD_FILE": file}
    assert password_of({}, both) == "from the file"
    assert gather({}, both).warnings == ("ETCD_ROOT_PASSWORD_FILE overrides ETCD_ROOT_PASSWORD",)
    both["ETCD_ROOT_PASSWORD_FILE"] = "missing"
    assert password_of({FLAG: file}, both) == "from the file"
    assert len(gather({FLAG: file}, both).warnings) == 2


def test_an_empty_variable_counts_as_unset():
    empty = {"ETCD_ROOT_PASSWORD": "", "ETCD_ROOT_PASSWORD_FILE": ""}
    for environment in (empty, IMAGE | empty):
        settings = gather({}, environment)
        assert (settings.initial_root_password, settings.ignored_root_variable, settings.warnings) == (None, "", ())
    assert password_of({}, IMAGE | empty | {"ETCD_ROOT_PASSWORD": SECRET}) == SECRET


def test_the_variables_apply_beside_a_configuration_file(tmp_path, file):
    (settings := tmp_path / "trioetcd.yaml").write_text("name: m1")
    flags = {"config-file": str(settings)}
    assert password_of(flags, IMAGE | {"ETCD_ROOT_PASSWORD": SECRET}) == SECRET
    assert password_of(flags, IMAGE | {"ETCD_ROOT_PASSWORD_FILE": file}) == "from the file"
    assert gather(flags, IMAGE | {"ETCD_ROOT_PASSWORD_FILE": file}).warnings == ()


@pytest.mark.parametrize("content", ["name: m1", f"{FLAG}: ''"])
def test_the_flag_and_its_variables_apply_beside_a_configuration_file(tmp_path, file, content):
    (settings := tmp_path / "trioetcd.yaml").write_text(content)
    flags = {"config-file": str(settings)}
    assert password_of(flags | {FLAG: file}, {"ETCD_INITIAL_ROOT_PASSWORD_FILE": "missing"}) == "from the file"
    assert gather(flags | {FLAG: file}, {}).warnings == ()
    for prefix in ("ETCD", "TRIOETCD"):
        assert password_of(flags, {f"{prefix}_INITIAL_ROOT_PASSWORD_FILE": file}) == "from the file"


def test_a_configuration_files_own_password_precedes_the_flag(tmp_path, file):
    (settings := tmp_path / "trioetcd.yaml").write_text(f"{FLAG}: {file}")
    flags = {"config-file": str(settings), FLAG: "missing"}
    assert password_of(flags, {}) == "from the file"
    assert gather(flags, {}).warnings[0].endswith(f"these are ignored: --{FLAG}")


def test_an_invalid_path_beside_a_configuration_file_is_refused_only_when_it_is_needed():
    settings = gather({"config-file": "file", FLAG: "~no-such-user/password"}, {}, read=lambda _: b"name: m1")
    loaded = member_config(settings).initial_root_password.load()
    with pytest.raises(StartRefused, match="no-such-user"):
        loaded.require()


@pytest.mark.parametrize("variable", ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"])
def test_outside_the_image_a_variable_changes_nothing(variable, file, capsys):
    settings = gather({}, {variable: file})
    assert (settings.initial_root_password, settings.ignored_root_variable, settings.warnings) == (None, variable, ())
    assert write_configuration({}, {variable: file}) == 0
    warning = capsys.readouterr().err
    assert f"{variable} has no effect outside the container image" in warning
    assert f"--{FLAG}" in warning
    assert write_configuration({FLAG: file}, {variable: file}) == 0
    assert not capsys.readouterr().err  # the flag is the remedy


def test_the_password_is_not_shown(capsys):
    environment = IMAGE | {"ETCD_ROOT_PASSWORD": SECRET}
    settings = gather({}, environment)
    assert write_configuration({}, environment) == 0
    shown = capsys.readouterr()
    assert "# root's initial password is secret  # ETCD_ROOT_PASSWORD\n" in shown.out
    assert SECRET not in f"{shown} {settings} {settings.given()} {member_config(settings)}"


_CERTIFICATE = {"peer-cert-file": "m.pem", "peer-key-file": "m.key"}


@pytest.mark.parametrize(
    ("url", "flags", "is_open"),
    [
        ("http://localhost:2380", {}, False),
        ("http://0.0.0.0:2380", {}, True),
        ("https://0.0.0.0:2380", {"peer-auto-tls": "true"}, True),
        ("https://0.0.0.0:2380", _CERTIFICATE, True),
        ("http://10.0.0.1:2380", _CERTIFICATE | {"peer-trusted-ca-file": "ca.pem"}, True),
        ("https://0.0.0.0:2380", _CERTIFICATE | {"peer-trusted-ca-file": "ca.pem"}, False),
    ],
)
def test_a_peer_listener_that_bypasses_the_password_is_reported(url, flags, is_open):
    def warns(more):
        warnings = member_config(gather({"listen-peer-urls": url} | flags | more, {})).warnings
        return any(one.startswith(f"{url} requires no peer certificate") for one in warnings)

    assert (warns({FLAG: "password"}), warns({})) == (is_open, False)
