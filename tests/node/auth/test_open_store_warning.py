"""An empty password creates no store, and an existing open store with such settings is reported at each start."""

import pytest
import trio

from tests.harness.mistakes import configure
from tests.startup.observing import Logs
from trioetcd.cli.member.config_listing import write_configuration
from trioetcd.config import StartRefused
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather
from trioetcd.storage.auth.root_setup import root_setup
from trioetcd.testing.cluster import MemoryCluster

FLAG, ALLOW = "initial-root-password-file", "ALLOW_NONE_AUTHENTICATION"
IMAGE, FILE = {"TRIOETCD_IN_IMAGE": "true"}, {"config-file": "e.yml"}
OWN = ("ETCD_INITIAL_ROOT_PASSWORD_FILE", "TRIOETCD_INITIAL_ROOT_PASSWORD_FILE")
BITNAMIS = ("ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE")


def reason(flags, environment, file="name: a"):
    return member_config(gather(flags, environment, read=lambda _: file.encode())).why_auth_is_off


@pytest.mark.parametrize("flags", [{}, FILE])
@pytest.mark.parametrize("variable", [*OWN, *BITNAMIS])
def test_an_empty_variable_is_named_unless_the_image_may_be_open(flags, variable):
    assert reason(flags, IMAGE | {variable: ""}).startswith(f"{variable} is set but empty")
    for yes in ("yes", "True", "1", '"yes"'):
        assert not reason(flags, IMAGE | {variable: "", ALLOW: yes})
    assert bool(reason(flags, {variable: "", ALLOW: "yes"})) == (variable in OWN)


@pytest.mark.parametrize("text", ["", " ", '""'])
def test_an_empty_path_is_named(text):
    assert f"--{FLAG} is set but empty" in reason({FLAG: text}, {})
    assert f"--{FLAG} is set but empty" in reason(FILE | {FLAG: text}, {})
    assert f"{FLAG} in e.yml is set but empty" in reason(FILE, {}, f"{FLAG}: {text}")
    assert "ETCD_ROOT_PASSWORD_FILE is set but empty" in reason({}, IMAGE | {"ETCD_ROOT_PASSWORD_FILE": text})


@pytest.mark.parametrize("text", ["no", "false"])
def test_an_image_that_forbids_an_open_store_needs_a_password(text):
    assert f"{ALLOW}={text}" in reason({}, IMAGE | {ALLOW: text})
    assert not reason({}, {ALLOW: text})


def test_a_password_that_came_too_late_is_always_reported():
    variables = {"ETCD_ROOT_PASSWORD": "secret", "ETCD_ROOT_PASSWORD_FILE": "", ALLOW: "yes"}
    assert reason({}, IMAGE | variables).startswith("ETCD_ROOT_PASSWORD applies only to a new cluster")


def test_config_show_warns_too_but_its_output_causes_no_warning(capsys):
    write_configuration({}, {})
    assert not reason(FILE, IMAGE, capsys.readouterr().out)
    write_configuration({FLAG: ""}, {})
    assert f"--{FLAG} is set but empty" in capsys.readouterr().err


@pytest.mark.parametrize("variables", [{"ETCD_ROOT_PASSWORD": ""}, {OWN[0]: ""}, {ALLOW: "no"}])
async def test_an_empty_password_creates_no_store(autojump_clock, variables):
    missing = member_config(gather({}, IMAGE | variables)).missing_root_password
    async with MemoryCluster(1, start=False, missing_root_password=missing) as cluster:
        (member,) = cluster.members
        for _ in range(2):  # the first attempt must leave nothing that counts as a store
            with pytest.raises(StartRefused, match=f"{next(iter(variables))}.*{ALLOW}=yes"):
                await member.start()
        allowed = member_config(gather({}, IMAGE | variables | {ALLOW: "yes"}))
        configure(member, missing_root_password=allowed.missing_root_password)
        await member.start()
        await member.client.put("key", "value")


async def test_the_member_warns_at_each_start_until_authentication_is_on(autojump_clock):
    logs, config = Logs(), member_config(gather({}, IMAGE | {"ETCD_ROOT_PASSWORD": ""}))
    async with logs.cluster(1) as cluster:
        (member,) = cluster.members
        await member.stop()
        configure(member, missing_root_password=config.missing_root_password)
        await member.start()
        for requests in ((), root_setup(b"").requests):
            await trio.sleep(1)
            for request in requests:
                await member.client.call(request.op)
            await member.stop()
            await member.start()
        await trio.sleep(1)
        first, _ = logs.of(member, "authentication is off: ETCD_ROOT_PASSWORD is set but empty")
        assert first["event"].endswith("run `trioetcd user add root` and `trioetcd auth enable`")
