"""The limits file as people write, save and replace it."""

import json
import re
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

from tests.node.limits.limited import REFUSED, limited
from trioetcd.cli import main
from trioetcd.config import ConfigError
from trioetcd.config.client_limits import FILE_BYTES_MAX, parse_limits
from trioetcd.node.limits.limits_file import POLL_SECONDS
from trioetcd.scheduling.fairness.limits import LimitEntry, Limits

TEXT = "default:\n  calls-per-second: 1_000\nusers:\n  zoë:\n    blocked: yes  # for now\n"
BLOCK = "addresses: {10.0.0.1: {blocked: true}}"


def parse(text: str | bytes) -> Limits:
    return parse_limits(text.encode() if isinstance(text, str) else text, Path("limits.yaml"))


@pytest.mark.parametrize(
    "content",
    [
        *(TEXT.encode(encoding) for encoding in ("utf-8", "utf-8-sig", "utf-16")),
        TEXT.replace("\n", "\r\n"),
        TEXT.replace(" ", "\N{NO-BREAK SPACE}"),
        f"---\n{TEXT}addresses:\n",
        '{"default": {"calls-per-second": "1000"}, "users": {"zoë": {"blocked": true}}}',
    ],
)
def test_the_same_limits_however_they_are_saved(content):
    assert parse(content).entries() == [
        LimitEntry("user", "zoë", blocked=True),
        LimitEntry("default", calls_per_second=1000),
    ]


@pytest.mark.parametrize("text", ["", "\n", "\ufeff", "# nothing yet\n", "---\n", "{}", "users:\n  # app:\n"])
def test_an_empty_file_has_no_limits(text):
    assert parse(text) == Limits()


@pytest.mark.parametrize("name", ["007", "1e3", "no", "true", "null", "~", "1.10", "12:30", "2026-01-01", "default"])
def test_a_name_is_taken_as_written(name):
    assert list(parse(f"users:\n  {name}: {{watchers: 1}}").users) == [name]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("users:\n\tapp: {}", "found character '\\t' that cannot start any token in line 2"),
        ("users: {app: {blocked: tr", "cannot be read as YAML"),
        ("users:\n  app:\n    blocked: tr", "line 3: blocked is 'tr'; expected true or false"),
        ("users:\n  app:\n    blocked:", "blocked is ''; expected true or false"),
        ("users:\n  app: blocked", "the entry for 'app' is a string; expected a mapping with any of calls-per-second"),
        ("users:\n  - app", "users is a list"),
        ("user:\n  app: {}", "unknown key 'user'; expected any of default, users, addresses"),
        ("default: {calls_per_second: 1}", "the default has the unknown key 'calls_per_second'"),
        ("users:\n  app: {}\n  app: {}", "app appears twice"),
        ("users: {}\nusers: {}", "users appears twice"),
        ("default: &a {watchers: 1}\nusers: {b: {watchers: 2, <<: *a}}", "put `<<` first"),
        ('users: {"\\ud800": {}}', "in line 1 is only half of a surrogate pair"),
        ('users:\n  "CORP\\U12345678": {}', "invalid escape or number in line 2"),
        ('users: {"CORP\\UFFFFFFFF": {}}', "invalid escape or number in line 1"),
        (
            "users:\n  u0: &a0 {}\n" + "".join(f"  u{n + 1}: &a{n + 1} {{<<: *a{n}}}\n" for n in range(1100)),
            "merges more than 256 mappings",
        ),
        ("addresses: {[2001:db8::1]: {}}", "without brackets"),
        ("addresses: {10.0.0.5/8: {}}", "has host bits set"),
        ("addresses: {example.com: {}}", "expected an IP address"),
        ("addresses: {10.0.0.1:2379: {}}", "expected an IP address"),
        ("addresses: {fe80::1%eth0: {}}", "names an interface"),
        ("addresses: {10.0.0.1: {}, '::ffff:10.0.0.1': {}}", "is the same as 10.0.0.1"),
        *((f"default: {{watchers: {text}}}", "an integer above 0") for text in ("0", "-1", "1.5", "010", "9" * 5000)),
        *((f"default: {{calls-per-second: {text}}}", "a number above 0") for text in ("0.0", ".nan", "1k", "[1]")),
        ("#" * (FILE_BYTES_MAX + 1), "larger than 256 KiB"),
        (b"users: {zo\xeb: {}}", "not valid UTF-8"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_mistake_is_named(text, problem):
    with pytest.raises(ConfigError, match=re.escape(problem)) as raised:
        parse(text)
    assert "--client-limits-file=limits.yaml" in str(raised.value)


def test_the_narrowest_range_applies():
    names = (
        "0.0.0.0/0",
        "10.1.0.0/16",
        "10.0.0.0/8",
        "10.1.2.3",
        "::ffff:192.168.0.0/112",
        "fe80::/10",
        "::1",
        "local",
    )
    limits = parse("default:\naddresses:\n" + "".join(f"  {name}: {{}}\n" for name in names))
    hosts = ("8.8.8.8", "10.1.9.9", "10.2.0.1", "10.1.2.3", "192.168.1.1", "fe80::5%eth0", "::1", "local", "2001:db8::")
    assert [limits.of_address(host).name for host in hosts] == [*names, ""]


@pytest.mark.parametrize("text", [None, "users: [", 'users: {"CORP\\U12345678": {}}'])
async def test_a_member_starts_without_limits_if_the_file_is_unusable(autojump_clock, tmp_path, text):
    async with limited(tmp_path, BLOCK) as world:
        await world.member.stop()
        world.file.unlink()
        if text is not None:
            world.file.write_text(text)
        await world.member.start()
        caller = await world.connect("grpc")
        assert await caller.put() == ""
        assert b"\ntrioetcd_client_limits_file_valid 0\n" in (await world.get("/metrics")).body
        assert "cannot be read" in json.loads((await world.get("/clients")).body)["limits_error"]
        result = CliRunner().invoke(main, ["config", "show", f"--client-limits-file={world.file}"])
        assert (result.exit_code, "cannot be read" in result.stderr) == (1, True)
        await world.limit(BLOCK)
        assert await caller.put() == REFUSED


async def test_an_unusable_file_is_reported_and_the_previous_limits_stay(autojump_clock, tmp_path):
    async with limited(tmp_path, BLOCK) as world:
        caller = await world.connect("grpc")

        async def state():
            await trio.sleep(3 * POLL_SECONDS)
            is_valid = b"\ntrioetcd_client_limits_file_valid 1\n" in (await world.get("/metrics")).body
            return await caller.put(), is_valid, json.loads((await world.get("/clients")).body)["limits_error"]

        for text in ('users: {"CORP\\U12345678": {}}', "addresses: ["):
            world.file.write_text(text)
            outcome, is_valid, error = await state()
            assert (outcome, is_valid, "cannot be read as YAML" in error) == (REFUSED, False, True)
        world.file.unlink()
        outcome, is_valid, error = await state()
        assert (outcome, is_valid, "No such file" in error) == (REFUSED, False, True)
        world.file.write_text(BLOCK)
        assert await state() == (REFUSED, True, "")
        world.file.write_text("")
        assert await state() == ("", True, "")


async def test_a_file_that_is_being_written_lifts_no_limit(autojump_clock, tmp_path):
    async with limited(tmp_path, BLOCK) as world:
        await world.connect("grpc")
        for text in ("", "addresses:", BLOCK):
            world.file.write_text(text)
            await trio.sleep(POLL_SECONDS)
            assert world.client("10.0.0.1").is_blocked


async def test_a_config_map_is_followed_when_its_link_is_swapped(autojump_clock, tmp_path):
    for name, text in (("..1", ""), ("..2", BLOCK)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "limits.yaml").write_text(text)
    (tmp_path / "..data").symlink_to("..1")
    (tmp_path / "limits.yaml").symlink_to("..data/limits.yaml")
    async with limited(tmp_path) as world:
        caller = await world.connect("grpc")
        assert await caller.put() == ""
        (tmp_path / "..data_tmp").symlink_to("..2")
        (tmp_path / "..data_tmp").rename(tmp_path / "..data")
        await trio.sleep(3 * POLL_SECONDS)
        assert await caller.put() == REFUSED


async def test_changing_another_entry_refills_no_allowance(autojump_clock, tmp_path):
    async with limited(tmp_path, "default: {calls-per-second: 0.01}") as world:
        caller = await world.connect("grpc")
        assert await caller.put() == ""
        await world.limit("default: {calls-per-second: 0.01}\nusers: {app: {}}")
        assert await caller.put() == REFUSED
