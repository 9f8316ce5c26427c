"""Fixtures for the gRPC front end tests."""

import pytest


@pytest.fixture(params=["memory", "tcp"])
def tcp(request: pytest.FixtureRequest) -> bool:
    """Whether to use loopback sockets, which are served inline, or in-memory streams, which are served by tasks."""
    return bool(request.param == "tcp")
