"""Starts a member's directory without any peers."""

from contextlib import contextmanager

from trioetcd.node.startup.decision import Refusal, decide
from trioetcd.node.startup.directory import open_directory


@contextmanager
def recover(config, environment):
    with open_directory(config, environment) as directory:
        decision = decide(config, directory.found, (), {})
        if isinstance(decision, Refusal):
            directory.refuse(decision)
        yield directory.recover(decision)
