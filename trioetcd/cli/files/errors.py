"""Turns expected failures of offline commands into error messages."""

from collections.abc import Iterator
from contextlib import contextmanager

import click

from trioetcd.startup.restore.errors import FAILURES, describe


@contextmanager
def explained() -> Iterator[None]:
    """Report expected errors as a message instead of a traceback."""
    try:
        yield
    except BrokenPipeError:  # `| head` is not an error; click exits silently
        raise
    except FAILURES as error:
        raise click.ClickException(describe(error)) from error
