"""The pages that are generated from the commands and from the conformance tests are current."""

from click.testing import CliRunner

from scripts import command_reference
from tests.conformance import page as differences
from trioetcd.cli import main
from trioetcd.cli.commands import SECTIONS


def test_the_page_of_differences_is_current() -> None:
    assert differences.PAGE.read_text() == differences.render(), (
        f"{differences.PAGE.name} is stale: run `make generate`"
    )


def test_the_command_reference_has_the_help_of_every_command() -> None:
    page = command_reference.render()
    sections = {part.partition("\n")[0]: part for part in page.replace("\n#### ", "\n### ").split("\n### ")}
    names = {name for section in SECTIONS.values() for name in section}
    assert names | {"version", "auth apply", "utl snapshot restore", "check DIRECTORY"} <= sections.keys()
    summary = CliRunner().invoke(main, ["lock", "--help"]).output.split("\n\n")[1].strip()
    assert summary in sections["lock"]
    assert "--wait" in sections["lock"]
    assert "--cacert" not in sections["lock"]
    assert "--cacert" in page.partition("\n### ")[0]
