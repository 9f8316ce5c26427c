"""Entry point of `python -m trioetcd`."""

from __future__ import annotations

from trioetcd.cli import main

main()
