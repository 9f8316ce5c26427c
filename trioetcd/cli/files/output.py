"""Prints the results of offline commands in etcdutl's formats."""

import json
from typing import Final, NamedTuple

import click

from trioetcd.cli.ctl.arguments import OneOf
from trioetcd.cli.ctl.output.tables import table

FORMATS: Final = OneOf("unsupported output format {}", ("simple", "json", "fields", "table"))


class Row(NamedTuple):
    """An output value with its labels in the table, fields and JSON formats, and optional human-readable text."""

    title: str
    field: str
    name: str
    value: int | str
    text: str | None = None


def show(write_out: str, *rows: Row) -> None:
    texts = [str(row.value) if row.text is None else row.text for row in rows]
    match write_out:
        case "json":
            click.echo(json.dumps({row.name: row.value for row in rows}, separators=(",", ":")))
        case "fields":
            for row in rows:
                click.echo(f'"{row.field}" : {row.value}')
        case "table":
            click.echo(table([row.title for row in rows], [texts]))
        case _:
            click.echo(", ".join(texts))
