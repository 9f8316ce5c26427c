"""The `commands` benchmark completes every line."""

import pytest

from bench import commands
from bench.options import parse_arguments


@pytest.mark.process
def test_every_command_is_compared_with_that_of_etcd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commands, "_GETS_PER_TURN", 1)
    results = commands.measure(parse_arguments([("commands", "")], ["commands", "--scale=0.001", "--turns=1"]))
    for name in ("etcd", "trioetcd"):
        assert [sample["cpu_ms"] > 0 for (sample,) in results["samples"][name].values()] == [True] * 4
    assert "restore-large" in commands.page(results)
