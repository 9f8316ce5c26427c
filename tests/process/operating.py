"""Runs an operator's commands on real members, and reads their state."""

import subprocess

import trio

from tests.harness.servers import trioetcd_command
from tests.process.client import call
from trioetcd.client import connect
from trioetcd.tools.standby.history_reader import fetch_history

PROGRAM = [part for part in trioetcd_command() if part != "serve"]


def history(server):
    async def fetch():
        async with connect([server.client_url]) as client:
            return await fetch_history(client)

    return trio.run(fetch)


def run(*words):
    done = subprocess.run([*PROGRAM, *map(str, words)], capture_output=True, text=True, check=False, timeout=120)
    return done.stdout + done.stderr


def state_hash(server):
    return call(server, "/v3/maintenance/hash", {})["hash"]


def add_flags(server, *flags):
    server.command = [*server.command, *flags]
