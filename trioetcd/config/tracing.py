"""Distributed tracing settings."""

from __future__ import annotations

from typing import Final, NamedTuple

from trioetcd.config.errors import ConfigError

_MILLION: Final = 1_000_000


class TracingConfig(NamedTuple):
    """The `--distributed-tracing-*` flags. `address` is the HOST:PORT of an OTLP/gRPC collector."""

    address: str
    service_name: str
    instance_id: str
    samples_per_million: int
    """The sampling rate for requests without a trace context. Other requests follow the client's decision."""


def check_tracing(config: TracingConfig) -> TracingConfig:
    """Validate and return `config`. Raises `ConfigError` if it is invalid."""
    host, colon, port = config.address.rpartition(":")
    if not (host and colon and port.isdigit()):
        raise ConfigError(f"--distributed-tracing-address={config.address} is not HOST:PORT, such as localhost:4317")
    if not 0 <= config.samples_per_million <= _MILLION:
        rate = config.samples_per_million
        raise ConfigError(f"--distributed-tracing-sampling-rate={rate}: expected 0 to 1000000 samples per million")
    return config
