"""`--sort-by` with a limit."""

import pytest
from click.testing import CliRunner

from trioetcd.cli import main
from trioetcd.testing.server import MemoryServer

OPTIONS = "k --prefix --sort-by MODIFY --limit 2 --keys-only"


@pytest.mark.parametrize(("words", "text"), [(f"get {OPTIONS}", ""), ("txn", f"\nget {OPTIONS}\n\n\n")])
def test_a_limit_applies_after_sorting_even_without_an_order(words, text):
    with MemoryServer() as etcd, etcd.connect() as client:
        for number in range(5, 0, -1):
            client.put(f"k{number}")
        result = CliRunner().invoke(main, ["--endpoints", etcd.endpoints[0], *words.split()], input=text)
    assert [word for word in result.output.split() if word.startswith("k")] == ["k5", "k4"]
