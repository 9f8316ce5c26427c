"""Entry point of `python -m trioetcd`."""

from trioetcd.cli import main

main()
