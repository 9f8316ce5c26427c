"""`ls`: one level of keys."""

import json
import os

import click

from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Invocation, printing
from trioetcd.cli.ctl.key_completion import complete_key
from trioetcd.tools.keys.folders import Listing
from trioetcd.tools.keys.lines import bytes_field
from trioetcd.util.terminal import decode_key, escape_line


@command("ls", needs="ls takes at most one prefix")
@click.argument("prefix", default="", shell_complete=complete_key)
@printing
async def list_level(call: Invocation, prefix: str) -> None:
    """List the keys and folders under PREFIX, without the keys inside those folders. Supports -w json.

    A folder is a common prefix that ends with a slash.

    The keys inside a folder are skipped, so a folder with a million keys costs one request. All entries are from one
    revision. The command also works against etcd.

    With -w json, each entry has a key or, for a folder, a prefix. A name that is not UTF-8 is in key_base64 or
    prefix_base64 instead.
    """
    listing = Listing(call.client.call, os.fsencode(prefix))
    as_json: list[dict[str, str]] = []
    while entries := await listing.next_page():
        if call.settings.write_out == "json":
            as_json += (bytes_field("prefix" if one.is_folder else "key", one.name) for one in entries)
        else:
            click.echo("\n".join(escape_line(decode_key(one.name)) for one in entries))
    if call.settings.write_out == "json":
        click.echo(json.dumps({"revision": listing.revision, "entries": as_json}))
