"""Entry point of `python -m bench`."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from typing import Any

from bench.clusters import etcd_version
from bench.measure import BenchError
from bench.options import Options, parse_arguments
from bench.pieces import PIECES, piece_of
from bench.report import machine, write_piece, write_results
from tests.harness.servers import ServerError
from tests.harness.tiers import Unavailable


def main() -> int:
    options = parse_arguments([(piece.name, piece.what) for piece in PIECES])
    signal.signal(signal.SIGTERM, _end)
    print(machine(), flush=True)
    failed, results = [], {}
    for name in options.pieces:
        try:
            results[name] = run_piece(name, options)
        except (BenchError, ServerError, Unavailable, OSError, subprocess.SubprocessError) as error:
            failed.append(name)
            print(f"FAILED: {name}: {error}", file=sys.stderr, flush=True)
    if options.json:
        options.json.write_text(json.dumps(results, indent=1) + "\n")
    if options.results:
        write_results(options.out, options.out / "report.md")
    return 1 if failed else os.EX_OK


def run_piece(name: str, options: Options) -> dict[str, Any]:
    """Run one benchmark, print its table and save its results."""
    piece = piece_of(name)
    print(f"\n--- {name}: {piece.what}", flush=True)
    began = time.monotonic()
    versions = {"etcd": etcd_version()} if "etcd" in options.kinds else {}
    results = {"machine": machine()} | versions | piece.measure(options)
    results["took_seconds"] = round(time.monotonic() - began, 1)
    print(f"\n{piece.page(results)}\n\n{name} took {results['took_seconds']:.0f} s", flush=True)
    write_piece(options.out, name, results)
    return results


def _end(number: int, _frame: object) -> None:
    """Exit by raising `SystemExit`, so that context managers stop the servers."""
    sys.exit(128 + number)


if __name__ == "__main__":
    sys.exit(main())
