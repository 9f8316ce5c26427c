"""Runs every test of a module that builds members twice: with and without pre-vote, the server's only switch."""

import pytest

from tests.raft.helpers import TestMember


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if {"TestMember", "TestGroup"} & vars(metafunc.module).keys():
        metafunc.parametrize("pre_vote", [True, False], ids=["pre-vote", "no-pre-vote"], indirect=True)


@pytest.fixture(autouse=True)
def pre_vote(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bool:
    monkeypatch.setattr(TestMember, "pre_vote", getattr(request, "param", TestMember.pre_vote))
    return TestMember.pre_vote
