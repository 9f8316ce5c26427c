"""The `trioetcd` command. `main` is its entry point.

`commands.py` lists every command, so read it first. Each command's module is imported only when it is needed, which
keeps the start quick. `member/` runs a server, `ctl/` has the client commands of etcdctl, and `files/` the offline
commands of etcdutl. The other packages each hold one group of commands, except `process/`, which supports them.

Commands parse flags and print results. Work that has another use belongs in the lower packages.
"""

from trioetcd.cli.main import main

__all__ = ["main"]
