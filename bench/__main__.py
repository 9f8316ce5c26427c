"""Entry point of `python -m bench`."""

import json
import os
import platform
import re
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from bench.clusters import etcd_version
from bench.measure import BenchError
from bench.options import Options, parse_arguments
from bench.registry import BENCHMARKS, find_benchmark
from tests.harness.servers import ServerError
from tests.harness.tiers import Unavailable


def main() -> int:
    options = parse_arguments([(benchmark.name, benchmark.what) for benchmark in BENCHMARKS])
    signal.signal(signal.SIGTERM, _end)
    print(machine(), flush=True)
    failed, results = [], {}
    for name in options.benchmarks:
        try:
            results[name] = run_benchmark(name, options)
        except (BenchError, ServerError, Unavailable, OSError, subprocess.SubprocessError) as error:
            failed.append(name)
            print(f"FAILED: {name}: {error}", file=sys.stderr, flush=True)
    if options.json:
        options.json.write_text(json.dumps(results, indent=1) + "\n")
    return 1 if failed else os.EX_OK


def run_benchmark(name: str, options: Options) -> dict[str, Any]:
    """Run one benchmark, print its table and save its results."""
    benchmark = find_benchmark(name)
    print(f"\n--- {name}: {benchmark.what}", flush=True)
    began = time.monotonic()
    versions = {"etcd": etcd_version()} if "etcd" in options.kinds else {}
    results = {"machine": machine()} | versions | benchmark.measure(options)
    results["took_seconds"] = round(time.monotonic() - began, 1)
    print(f"\n{benchmark.page(results)}\n\n{name} took {results['took_seconds']:.0f} s", flush=True)
    options.out.mkdir(parents=True, exist_ok=True)
    (options.out / f"{name}.json").write_text(json.dumps(results, indent=1) + "\n")
    return results


def machine() -> str:
    """Describe the hardware, kernel and Python version."""
    cpu = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    name = cpu[1] if cpu else platform.machine()
    python = platform.python_version()
    kernel = ".".join(platform.release().split(".")[:2])  # Major and minor version only.
    return f"{name}, {os.cpu_count()} cores, {memory:.0f} GiB, Linux {kernel}, Python {python}"


def _end(number: int, _frame: object) -> None:
    """Exit by raising `SystemExit`, so that context managers stop the servers."""
    sys.exit(128 + number)


if __name__ == "__main__":
    sys.exit(main())
