"""Codecs are built on first use, and no thread ever sees one that is incomplete."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from trioetcd.api import messages as m
from trioetcd.api.compiled import Compiled
from trioetcd.api.schema import fields_of


def nested_names(cls):
    """Generate a function that returns the functions of the nested messages."""
    yield f"def run(): return [{', '.join(f'run_{s.message().__name__}' for s in fields_of(cls) if s.message)}]"


def test_a_second_thread_never_gets_a_partly_compiled_codec():
    second = []

    def source(cls):
        if cls is m.RequestOp and not second:
            second.append(None)
            with ThreadPoolExecutor() as pool:
                second.extend(pool.submit(compiled.__getitem__, m.TxnRequest).result()())
        return nested_names(cls)

    compiled = Compiled("test", source, {})
    assert len(compiled[m.TxnRequest]()) == len(second[1:]) == 3


def test_a_codec_compiles_fully_after_an_earlier_compilation_was_interrupted():
    interrupts = [KeyboardInterrupt()]

    def source(cls):
        if cls is m.RequestOp and interrupts:
            raise interrupts.pop()
        return nested_names(cls)

    compiled = Compiled("test", source, {})
    with pytest.raises(KeyboardInterrupt):
        compiled[m.TxnRequest]
    assert len(compiled[m.TxnRequest]()) == 3
