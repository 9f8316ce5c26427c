"""Writes lines as `import` does, through a client that a test can replace."""

from trioetcd.cli.ctl.key_reports import Tally
from trioetcd.tools.keys.rules import Rules
from trioetcd.tools.keys.writer import Writer


async def import_lines(client, lines, *, only_missing=False):
    rules, tally, lines = Rules(grants_ended=True), Tally("imported"), [*lines]
    for line in lines:
        rules.survey(line)
    with tally.writing():
        await Writer(client, rules, tally, (lambda _: 0) if only_missing else None).write(lines)
