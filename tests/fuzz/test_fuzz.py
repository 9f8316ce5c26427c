"""Damaged input produces a declared error or a result, within a memory bound. A hang fails by the test timeout."""

import tracemalloc
from contextlib import suppress
from random import Random

import pytest

from tests.fuzz.targets import TARGETS

INPUTS = 300
PEAK_BYTES_MAX = 8 << 20
_EXTREMES = (b"\0", b"\1", b"\x80", b"\xff", bytes(8), b"\xff" * 10, b"\x7f\xff\xff\xff", b"\xdd\x0f\xff\xff\xff")
_TOKENS = (b"[" * 3000, b"9" * 5000, b"\\ud800", b"null", b"1e999", b"-", b'"', b"\r\n", b"%")


def mutate(sample: bytes, places: list[int], random: Random) -> bytes:
    data = bytearray(sample)
    for _ in range(random.choice([1, 1, 2, 5])):
        at, source, size = random.choice(places), random.choice(places), random.choice([1, 2, 9, 40])
        new = random.choice(
            [random.randbytes(1), random.choice(_EXTREMES), random.choice(_TOKENS), sample[source : source + size], b""]
        )
        data[at : at + random.choice([len(new)] * 5 + [0, size, len(data)])] = new
    return bytes(data)


@pytest.mark.parametrize("name", TARGETS)
def test_fuzzed_input_causes_no_unexpected_error(name, tmp_path):
    target, random = TARGETS[name](tmp_path), Random(name)
    for sample in target.samples:
        target.parse(sample)
        places = [at for at in range(len(sample)) if any(sample[max(at - 3, 0) : at + 4])]  # files are mostly padding
        tracemalloc.start()
        try:
            for _ in range(INPUTS // len(target.samples)):
                data = mutate(sample, places, random)
                with suppress(*target.errors):
                    target.parse(data)
                assert tracemalloc.get_traced_memory()[1] < PEAK_BYTES_MAX, data
        finally:
            tracemalloc.stop()
