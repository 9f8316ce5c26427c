"""The command-line interface. `main` is the `trioetcd` entry point."""

from __future__ import annotations

from trioetcd.cli.main import main

__all__ = ["main"]
