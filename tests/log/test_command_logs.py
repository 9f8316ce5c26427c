"""The log of `trioetcd standby` and `trioetcd backup`."""

import time

import click

from trioetcd.cli.replication.runtime import real_runtime


def test_the_log_is_written_before_the_command_returns(monkeypatch):
    written = []

    def write_slowly(_descriptor, line):
        time.sleep(0.05)
        written.append(line)

    monkeypatch.setattr("trioetcd.log._write_all", write_slowly)
    monkeypatch.setattr("trioetcd.log.background.FLUSH_SECONDS", 60)
    click.command()(lambda: real_runtime().log.info("the last event"))([], standalone_mode=False)
    assert [b"the last event" in line for line in written] == [True]
