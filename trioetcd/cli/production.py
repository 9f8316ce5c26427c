"""Keeps the import paths of `trioetcd.production` from releases 0.1.0 and 0.2.0 working."""

import sys
from importlib import import_module

from trioetcd.production.environment import THREADS_MAX, production_environment

__all__ = ["THREADS_MAX", "production_environment"]

for _name in ("certificates", "clock", "environment", "names", "processors", "profiler", "tcp", "unix_socket"):
    globals()[_name] = sys.modules[f"{__name__}.{_name}"] = import_module(f"trioetcd.production.{_name}")
