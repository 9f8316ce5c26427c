"""etcd rejects a removed flag on its command line, but starts with one in its file or environment."""

import pytest

from trioetcd.config import ConfigError
from trioetcd.config.sources import gather

REMOVED = [
    ("debug", "true", "--log-level=debug"),
    ("log-package-levels", "etcdmain=CRITICAL,etcdserver=DEBUG", "--log-level"),
    ("log-output", "stdout", "--log-outputs"),
    ("bind-addr", "0.0.0.0:4001", "--listen-client-urls"),
]


def from_file(name, value):
    return gather({"config-file": "etcd.yaml"}, {}, read=lambda _: f"{name}: {value}\n".encode())


def from_environment(name, value):
    return gather({}, {f"ETCD_{name.upper().replace('-', '_')}": value})


@pytest.mark.parametrize("read", [from_file, from_environment])
@pytest.mark.parametrize(("name", "value", "replacement"), REMOVED)
def test_a_removed_flag_in_the_config_file_or_environment_causes_a_warning(read, name, value, replacement):
    (warning,) = read(name, value).warnings
    assert f"={value} has no effect" in warning
    assert f"use {replacement}" in warning


@pytest.mark.parametrize(("name", "value", "replacement"), REMOVED)
def test_the_command_line_rejects_a_removed_flag(name, value, replacement):
    with pytest.raises(ConfigError, match=f"is not supported.*use {replacement}"):
        gather({name: value}, {})


@pytest.mark.parametrize("read", [from_file, from_environment])
@pytest.mark.parametrize(("name", "value"), [("ca-file", "ca.pem"), ("peer-ca-file", "ca.pem"), ("proxy", "on")])
def test_removed_ca_file_and_proxy_flags_are_rejected_in_the_config_file_and_environment(read, name, value):
    with pytest.raises(ConfigError, match="is not supported"):
        read(name, value)
