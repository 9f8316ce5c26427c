"""Compare the storage stack on real LevelDB with a model, through random operations, crashes and power losses.

A seed fixes the operations, but not the timing of LevelDB's thread, so a failure may need several tries to recur.
Requires Linux and a C compiler.
"""
# ruff: noqa: T201

import argparse
import faulthandler
import gc
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from collections import Counter
from contextlib import ExitStack, closing
from itertools import count, islice
from pathlib import Path
from random import Random

from tests.harness.tiers import require

FOCI = ("buffer", "logs", "merges", "space", "transfers", "damage", "splits", "machine")
SEED_SECONDS_MAX = 180
_AWKWARD_NAME = "a b[1]*é.log."
_MEMORY = Path("/dev/shm")  # only the parent of a temporary directory
_MISMATCH = 3  # the exit code of a worker that has reported its failure


def run_seed(seed: int, areas: list[str], folder: Path, steps: Counter[str]) -> bool:
    from tests.storage.model.disk import Disk
    from tests.storage.model.engine_scenario import EngineScenario
    from tests.storage.model.machine_scenario import MachineScenario

    with ExitStack() as stack:
        parent = stack.enter_context(tempfile.TemporaryDirectory(dir=folder, prefix=_AWKWARD_NAME))
        disk = stack.enter_context(closing(Disk(Path(parent))))
        area = areas[seed % len(areas)]
        scenario = (MachineScenario if area == "machine" else EngineScenario)(Random(seed), disk, stack, steps)
        try:
            scenario.run(area)
        except Exception as error:  # noqa: BLE001 # any error is a finding
            traceback.print_exc()
            while isinstance(error, ExceptionGroup):
                error = error.exceptions[0]
            print("Steps:", ", ".join(scenario.trace))
            print(f"FAILED seed {seed}: {type(error).__name__}: {error}", flush=True)
            return False
    return True


def work(arguments: argparse.Namespace) -> int:
    from trioetcd.storage.engine.binding import plyvel

    steps: Counter[str] = Counter()
    for seed in islice(count(arguments.seed), arguments.count):
        (arguments.worker / "seed").write_text(str(seed))
        gc.freeze()  # makes the collections after failed calls quick
        faulthandler.dump_traceback_later(SEED_SECONDS_MAX, exit=True)
        if not run_seed(seed, arguments.focus, arguments.worker, steps):
            return _MISMATCH
        if time.process_time() >= arguments.seconds:
            break
    print("Steps:", dict(sorted(steps.items())))
    print(f"Seeds {arguments.seed} to {seed} passed on LevelDB {plyvel.__leveldb_version__}")
    return 0


def _memory_folder() -> Path | None:
    """Nothing is really synced, so a file system in memory only makes the test faster."""
    is_usable = _MEMORY.is_dir() and not os.statvfs(_MEMORY).f_flag & os.ST_NOEXEC
    return _MEMORY if is_usable and shutil.disk_usage(_MEMORY).free > 1 << 30 else None


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.storage.model", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="the first seed (default: random)")
    parser.add_argument("--seconds", type=float, default=60, help="the CPU time to use (default: 60)")
    parser.add_argument("--count", type=int, help="stop after this many seeds")
    parser.add_argument(
        "--focus", nargs="+", choices=FOCI, default=FOCI, help="the areas that the seeds rotate through"
    )
    parser.add_argument("--worker", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.worker is not None:
        return work(arguments)
    with tempfile.TemporaryDirectory(prefix="storage-model-", dir=_memory_folder()) as name:
        library, source = Path(name, "syncs.so"), Path(__file__).with_name("syncs.c")
        subprocess.run([require("cc"), "-std=gnu23", "-shared", "-fPIC", "-pthread", "-o", library, source], check=True)
        command = [sys.executable, "-X", "faulthandler", "-m", __package__, *sys.argv[1:]]
        command += [f"--seed={arguments.seed}", f"--worker={name}"]
        code = subprocess.run(command, env=os.environ | {"LD_PRELOAD": str(library)}, check=False).returncode
        if code not in (0, _MISMATCH) and Path(name, "seed").exists():
            print(f"FAILED seed {Path(name, 'seed').read_text()}: hung, or crashed with exit code {code}")
    return int(code != 0)


if __name__ == "__main__":
    sys.exit(main())
