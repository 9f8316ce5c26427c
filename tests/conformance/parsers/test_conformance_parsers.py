"""Ordinary input means the same to etcd and trioetcd, and each difference that the manual lists exists."""

import re
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random

import pytest

from tests.conformance.parsers import inputs
from tests.conformance.parsers.both import Input, by_etcd, by_trioetcd, run_go
from tests.conformance.parsers.differences import PARSED_DIFFERENTLY
from trioetcd.config.flags import BY_NAME, Support

pytestmark = pytest.mark.conformance

COUNTS = {
    inputs.member_list: 1000,
    inputs.config_file: 400,
    inputs.bundle: 200,
    inputs.key_pair: 100,
    inputs.comparison: 1000,
    inputs.request: 1000,
}


@pytest.fixture
def etcds_flags(tmp_path: Path) -> list[str]:
    return sorted(run_go([Input("flags", [])], tmp_path)[0])


def check_agreement(generate: Callable[[Random], Input], count: int, folder: Path) -> None:
    cases = [generate(Random(seed)) for seed in range(count)]
    for seed, (one, expected) in enumerate(zip(cases, by_etcd(cases, folder), strict=True)):
        assert expected is not None, f"etcd rejects seed {seed}: {one.arguments}"
        assert by_trioetcd(one) == expected, f"seed {seed}: {one.arguments}"


def served(names: Sequence[str]) -> list[str]:
    return [name for name in names if BY_NAME[name].support is Support.SERVED and name != "feature-gates"]


def test_every_flag_of_etcd_is_known_and_has_its_default(etcds_flags: list[str], tmp_path: Path) -> None:
    assert set(etcds_flags) <= set(BY_NAME)
    nothing = Input("flags", [], served(etcds_flags))
    [theirs], ours = by_etcd([nothing], tmp_path), by_trioetcd(nothing)
    different = {name for name in ours if ours[name] != theirs[name]}
    assert different == {"cors", "initial-cluster", "log-format", "snapshot-count"}


def test_command_lines_agree(etcds_flags: list[str], tmp_path: Path) -> None:
    check_agreement(partial(inputs.command_line, names=served(etcds_flags)), 500, tmp_path)


@pytest.mark.parametrize("generate", COUNTS, ids=lambda generate: generate.__name__)
def test_generated_input_agrees(generate: Callable[[Random], Input], tmp_path: Path) -> None:
    check_agreement(generate, COUNTS[generate], tmp_path)


def listed_differences() -> list[tuple[Input, bool, bool]]:
    """Return each example in the manual's tables, and whether etcd and trioetcd are said to reject it."""
    return [
        (as_input(heading, example), row.etcd.startswith("Rejects"), row.ours.startswith("Rejects"))
        for heading, rows in PARSED_DIFFERENTLY.items()
        for row in rows
        for example in row.examples
    ]


def as_input(heading: str, example: str) -> Input:
    match heading:
        case "Flags":
            name = re.split("[= ]", example)[0].lstrip("-")
            return Input("flags", example.split(), [name])
        case "Member lists":
            return Input("members", [example])
        case "Configuration files":
            return Input("file", [example.replace("⏎", "\n").replace("⇥", "\t")], ["name", "client-cert-auth"])
        case "PEM files":
            first, second = (one.cert_pem.bytes().decode() for one in inputs.authorities()[:2])
            pieces = {
                "CERT": first,
                "KEY": inputs.authorities()[0].private_key_pem.bytes().decode(),
                "BOM": "\ufeff",
                "PARTIAL": second[:200] + "\n",
                "INDENTED": "".join(f"  {line}" for line in second.splitlines(keepends=True)),
                "RELABELED": second.replace(" CERTIFICATE", " OTHER"),
            }
            return Input("bundle", ["".join(pieces.get(word, f"{word}\n") for word in example.split())])
    assert heading == "Transactions"
    return Input("request" if example.startswith(("get", "put", "del")) else "compare", [example])


def test_each_listed_difference_exists(tmp_path: Path) -> None:
    listed = listed_differences()
    assert {one.parser for one, *_ in listed} == {"flags", "members", "file", "bundle", "compare", "request"}
    for (one, *rejections), theirs in zip(listed, by_etcd([one for one, *_ in listed], tmp_path), strict=True):
        ours = by_trioetcd(one)
        assert ours != theirs, one.arguments
        assert [theirs is None, ours is None] == rejections, one.arguments


@pytest.mark.parametrize(
    "one",
    [
        Input("request", [r'put k "\ud83d\ude00"']),  # JSON's spelling of an emoji
        Input("request", [r'put k "\U99999999"']),
        Input("compare", [r'value("k") = "\ud83d\ude00"']),
        Input("compare", [f'mod("k") < "{2**63}"']),
        Input("compare", [f'mod("k") = "{2**64 + 1}"']),
    ],
    ids=lambda one: one.arguments[0],
)
def test_both_reject(one: Input, tmp_path: Path) -> None:
    assert [*by_etcd([one], tmp_path), by_trioetcd(one)] == [None, None]
