"""Coverage-guided fuzzing: `python -m tests.fuzz TARGET [LIBFUZZER_OPTION | CRASH_FILE]...`. Requires atheris.

Each target's corpus is kept in the tests' cache, so a run continues where the last one stopped.
"""

import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.harness.programs import cache_folder
from tests.harness.tiers import SKIPPED_EXIT_CODE


def main() -> None:
    try:
        import atheris
    except ImportError:
        sys.stderr.write("SKIPPED fuzz: atheris is not installed; run `.venv/bin/pip install atheris`\n")
        sys.exit(SKIPPED_EXIT_CODE)
    with atheris.instrument_imports(include=["trioetcd"]):
        from tests.fuzz.targets import TARGETS

    if len(sys.argv) < 2 or sys.argv[1] not in TARGETS:
        sys.exit(f"{__doc__}\nTargets: {', '.join(TARGETS)}")
    program, name, *options = sys.argv

    def parse(data: bytes) -> None:
        with suppress(*target.errors):
            target.parse(data)

    (corpus := cache_folder() / "fuzz" / name).mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(prefix="fuzz-") as folder:
        target = TARGETS[name](Path(folder))
        for number, sample in enumerate(target.samples):
            (corpus / f"sample-{number}").write_bytes(sample)
        if all(option.startswith("-") for option in options):
            options.append(str(corpus))
        atheris.Setup([program, "-max_total_time=60", "-timeout=10", "-rss_limit_mb=1024", *options], parse)
        atheris.Fuzz()


if __name__ == "__main__":
    main()
