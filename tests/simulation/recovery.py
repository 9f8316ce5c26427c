"""Starts a member's directory without any peers."""

from contextlib import contextmanager

from trioetcd.startup.files.directory import open_directory
from trioetcd.startup.rules.decision import StartRefusal, decide


@contextmanager
def recover(config, environment):
    with open_directory(config, environment) as directory:
        decision = decide(config, directory.found, (), {})
        if isinstance(decision, StartRefusal):
            directory.refuse(decision)
        yield directory.recover(decision)
