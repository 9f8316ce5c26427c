"""The `snapshot` command group, which joins a client command and two offline commands."""

from copy import copy
from typing import Any

import click

from trioetcd.cli.ctl.settings import OPTIONS, CtlGroup
from trioetcd.cli.ctl.snapshot import save
from trioetcd.cli.files import utl


@click.group(cls=CtlGroup)
def snapshot() -> None:
    """Save, inspect and restore snapshots."""


def _with_global_options(offline: click.Command) -> click.Command:
    """Adapt a command of `utl snapshot`. etcdctl had these until 3.6, and recovery scripts still call them."""

    def run(**arguments: Any) -> None:
        own = {name: value for name, value in arguments.items() if not name.startswith("global_")}
        assert offline.callback is not None, "every offline command has one"
        offline.callback(**own, write_out=arguments["global_write_out"])

    adapted = copy(offline)
    adapted.params = [*(one for one in offline.params if one.name != "write_out"), *OPTIONS]
    adapted.callback = run
    return adapted


snapshot.add_command(save)
snapshot.add_command(_with_global_options(utl.status))
snapshot.add_command(_with_global_options(utl.restore))
