"""The counted work per request stays within 3% of its recorded value.

After a gain, or a change that is worth its cost, record the new values: `python -m tests.bench.test_bench_work`.
"""

import json
import re
import sys
from importlib.metadata import version
from pathlib import Path

import pytest

from bench.work.counting import system_calls
from bench.work.report import count_work, page, total
from bench.work.traffic import LINES
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import NOT_PINNED

RECORDED = Path(__file__).with_name("recorded_work.json")
FIGURES = ("bytecodes", "calls")
RISE_MAX = 1.03


def is_pinned() -> bool:
    pins = dict(re.findall(r"^(\S+)==(\S+)", (REPOSITORY / "constraints.txt").read_text(), re.MULTILINE))
    libraries = ("trio", "outcome", "hpack", "h11", "pyOpenSSL", "cryptography", "sortedcontainers")
    is_interpreter = (sys.implementation.name, sys.platform, sys.version_info[:2]) == ("cpython", "linux", (3, 14))
    return is_interpreter and all(version(name) == pins[name] for name in libraries)


def totals(counts):
    return {line: {figure: round(total(work, figure)) for figure in FIGURES} for line, work in counts.items()}


@pytest.mark.process
@pytest.mark.always
def test_no_request_takes_more_work_than_recorded() -> None:
    if not is_pinned():
        pytest.skip(NOT_PINNED)
    counts = count_work("trioetcd", [*LINES])
    recorded = json.loads(RECORDED.read_text())
    ratios = {
        (line, figure): round(value / recorded[line][figure], 3)
        for line, figures in totals(counts).items()
        for figure, value in figures.items()
    }
    report = page({"counts": {"trioetcd": counts}, "profile": False})
    assert {name: ratio for name, ratio in ratios.items() if ratio > RISE_MAX} == {}, report
    assert min(ratios.values()) > 0.9, f"record the gain, or check that all work is still counted\n{report}"


def test_system_calls_belong_to_the_latest_label_of_their_thread() -> None:
    trace = """
        1 read(3, "", 1) = 0
        1 access("/counted-as/get/0", F_OK) = -1 ENOENT
        2 access("/counted-as/get/1", F_OK <unfinished ...>
        1 sendto(3, "/counted-as/x", 1 <unfinished ...>
        2 fdatasync(4) = 0
        1 <... sendto resumed>) = 1
        2 access("/counted-as/", F_OK) = -1 ENOENT
        2 fdatasync(4) = 0
    """
    assert system_calls(map(str.strip, trace.splitlines())) == {"get/0": {"sendto": 1}, "get/1": {"fdatasync": 1}}


if __name__ == "__main__":
    assert is_pinned(), NOT_PINNED
    RECORDED.write_text(json.dumps(totals(count_work("trioetcd", [*LINES])), indent=1) + "\n")
