"""The `--endpoints` of the gateway and the gRPC proxy."""

from __future__ import annotations

from trioetcd.config import ConfigError


def listed_endpoints(text: str) -> list[str]:
    """Split the list. Raises `ConfigError` for a password in it."""
    endpoints = [one.strip() for one in text.split(",") if one.strip()]
    if any("@" in one and not one.startswith(("unix://", "unixs://")) for one in endpoints):
        raise ConfigError("--endpoints cannot contain USER:PASSWORD@, because each client logs in itself")
    return endpoints
