"""The write buffer is invisible to readers, and the engine behind it only ever holds a prefix of the batches."""

from random import Random
from unittest.mock import Mock

import pytest

from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.engine.buffered import BufferedEngine, WriteSlices

KEYS = [bytes([number]) for number in range(12)]


def flush_forever(engine: BufferedEngine) -> WriteSlices:
    while True:
        yield from engine.flush(2)
        yield None


@pytest.mark.parametrize("seed", range(10))
def test_reads_match_an_unbuffered_engine_at_every_step_of_a_flush(seed: int) -> None:
    random, model, engine = Random(seed), MemoryEngine(), BufferedEngine(MemoryEngine())
    engine.start_buffering(Mock())
    steps = flush_forever(engine)
    states: list[list[tuple[bytes, bytes]]] = [[]]
    views, ranges = [], []
    for _ in range(200):
        if random.random() < 0.4:
            batch = [(random.choice(KEYS), random.choice([None, b"", random.randbytes(4)])) for _ in range(3)]
            engine.write(batch)
            model.write(batch)
            states.append(list(model.range(b"", None)))
        elif write := next(steps):
            write()
        assert list(engine.base.range(b"", None)) in states[engine.flushed_batches :]
        assert list(map(engine.get, KEYS)) == list(map(model.get, KEYS))
        bounds = random.choice(KEYS), random.choice([None, *KEYS])
        found, expected = engine.range(*bounds), model.range(*bounds)
        assert next(found, None) == next(expected, None)
        ranges.append((found, expected))
        views.append((engine.view(), states[-1]))
    for found, expected in ranges:
        assert list(found) == list(expected)
    for view, state in views:
        with view:
            assert list(view.range(b"", None)) == state
            assert list(map(view.get, KEYS)) == list(map(dict(state).get, KEYS))


def test_writes_count_toward_the_buffer_size_until_their_flush_finishes() -> None:
    engine = BufferedEngine(MemoryEngine())
    engine.start_buffering(Mock())
    engine.write([(b"key", bytes(10_000))])
    assert engine.base.get(b"key") is None
    for write in filter(None, engine.flush(10)):
        assert engine.weight > 10_000
        write()
    assert engine.weight == 0
    assert engine.base.get(b"key") == bytes(10_000)
