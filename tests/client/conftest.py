"""Runs the client library's tests over both transports."""

from functools import partial

import pytest

from tests.client import fake_cluster
from trioetcd.client import connect
from trioetcd.testing import member


@pytest.fixture(params=["json", "grpc"])
def transport(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Select the transport used with scripted servers and in-memory clusters."""
    monkeypatch.setattr(fake_cluster, "TRANSPORT", request.param)
    monkeypatch.setattr(member, "connect", partial(connect, transport=request.param))
    chosen: str = request.param
    return chosen
