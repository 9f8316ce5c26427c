"""What commands read from standard input, and what they must not take it for."""

import os

import pytest
import trio

from tests.cli.virtual_commands import open_world
from trioetcd.api import messages as m
from trioetcd.config.new_passwords import read_password_file


@pytest.mark.parametrize("line", ["user add new", "user passwd root", "user passwd root --interactive=false"])
async def test_an_empty_answer_to_the_password_prompt_is_refused(autojump_clock, line):
    """It usually comes from an unset variable."""
    async with open_world() as world:
        before = await world.succeed("auth status")
        result = await world.run(line, "\n\n")
        assert (result.exit_code, result.stderr) == (128, "Error: empty password\n")
        assert await world.succeed("auth status") == before


async def test_a_value_is_not_read_as_a_password_that_a_token_makes_unnecessary(autojump_clock):
    async with open_world() as world:
        user, password = world.etcd.credentials
        token = (await world.root.call(m.AuthenticateRequest(name=user, password=password))).token
        await world.succeed(f"put k --user={user} --auth-jwt-token={token}", "first\nsecond\n")
        assert (await world.root.get("k")).kvs[0].value == b"first\nsecond\n"


@pytest.mark.parametrize(("line", "text"), [("txn", "\nput k --help\n\n\n"), ("watch -i", "watch k --help\n")])
async def test_help_in_a_request_does_not_end_the_command_with_success(autojump_clock, line, text):
    async with open_world() as world:
        result = await world.run(line, text)
        assert (result.exit_code, "unknown flag: --help" in result.stderr) == (3, True), result.output


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("put k", "v"),
        ("txn", "\nput k v\n\n\n"),
        ("import", '{"key": "k", "value": "v"}\n'),
        ("user add new --interactive=false", "secret\n"),
    ],
)
async def test_a_command_waits_for_input_that_its_parent_left_non_blocking(autojump_clock, line, text):
    """Python would otherwise take the first pause of the producer for the end of the input."""
    original, (reader, writer) = os.dup(0), os.pipe()
    try:
        os.set_blocking(reader, False)
        os.dup2(reader, 0)
        async with open_world() as world:
            await world.succeed(line, text)
        assert os.get_blocking(reader)
    finally:
        os.dup2(original, 0)
        for descriptor in (original, reader, writer):
            os.close(descriptor)


async def test_a_canceled_interactive_watch_leaves_the_others_running(autojump_clock):
    async with open_world() as world, trio.open_nursery() as nursery:
        nursery.start_soon((job := world.job("watch -i", "watch k\nwatch b a\n")).run)
        await trio.sleep(1)
        await world.root.put("k", "v")
        await trio.sleep(1)
        result = await job.interrupt()
        assert (result.stdout, result.stderr) == ("PUT\nk\nv\n", "watch was canceled (mvcc: watcher range is empty)\n")


async def test_interactive_watching_fails_once_every_watch_is_canceled(autojump_clock):
    async with open_world() as world:
        result = await world.run("watch -i", "watch b a\n")
        assert (result.exit_code, "watch is canceled by the server" in result.stderr) == (5, True)


SAVED = ["utf-8", "utf-8-sig", "utf-16", "utf-32"]
PASSWORD = " 上 密码 "  # in UTF-16, the first letter contains the byte of a newline


@pytest.mark.parametrize("encoding", SAVED)
@pytest.mark.parametrize("ending", ["\r\n", ""])
async def test_a_password_file_means_the_same_on_standard_input(autojump_clock, tmp_path, encoding, ending):
    (file := tmp_path / "password").write_bytes(content := (PASSWORD + ending).encode(encoding))
    assert read_password_file(file, "file") == PASSWORD
    async with open_world() as world:
        await world.succeed("user add new --interactive=false", "old\n")
        await world.succeed("user passwd new --interactive=false", content)
        assert (await world.root.call(m.AuthenticateRequest(name="new", password=PASSWORD))).token
        await world.succeed("user get new --user=new", content)


@pytest.mark.parametrize("encoding", SAVED)
async def test_the_lines_after_a_password_have_its_encoding(autojump_clock, encoding):
    async with open_world() as world:
        login = world.etcd.credentials[1]
        text = f"{login}\r\n密码\r\n密码\r\n"
        await world.succeed("user add new --user=root", text.encode(encoding))
        assert (await world.root.call(m.AuthenticateRequest(name="new", password="密码"))).token
        await world.succeed("txn --user=root", f"{login}\r\n\r\nput 上 ü\r\n\r\n\r\n".encode(encoding))
        await world.succeed("import --user=root", f'{login}\r\n{{"key": "k", "value": "ü"}}\r\n'.encode(encoding))
        assert await world.root.get_value("上") == await world.root.get_value("k") == "ü".encode()


@pytest.mark.parametrize("encoding", SAVED)
async def test_commands_on_standard_input_may_be_saved_like_a_file(autojump_clock, encoding):
    async with open_world() as world, trio.open_nursery() as nursery:
        await world.succeed("txn", 'ver("ü") = "0"\r\n\r\nput ü v\r\n\r\n\r\n'.encode(encoding))
        nursery.start_soon((job := world.job("watch -i", "watch ü --rev 1\r\n".encode(encoding))).run)
        await trio.sleep(1)
        assert (await job.interrupt()).stdout == "PUT\nü\nv\n"


@pytest.mark.parametrize("content", [b"Z\xfcrich\n", b"pass\0word\n", "secret".encode("utf-16")[:-1]])
async def test_a_password_that_is_not_text_changes_nothing(autojump_clock, content):
    async with open_world() as world:
        before = await world.succeed("auth status")
        result = await world.run("user passwd root --interactive=false", content)
        assert (result.exit_code, "standard input is not valid UTF-8" in result.stderr) == (3, True)
        assert await world.succeed("auth status") == before


async def test_values_on_standard_input_stay_bytes(autojump_clock):
    async with open_world() as world:
        await world.succeed("put k", value := "v\r\n".encode("utf-16"))
        await world.succeed("txn", b"\nput t \xfc\n\n\n")
        assert (await world.root.get_value("k"), await world.root.get_value("t")) == (value, b"\xfc")
