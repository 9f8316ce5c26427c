"""Distributed tracing settings."""

import re
from typing import Final, NamedTuple

from trioetcd.config.errors import ConfigError
from trioetcd.config.url import Url, parse_url
from trioetcd.util.host_names import address_of, with_port

_MILLION: Final = 1_000_000
_GRPC_PORT: Final = 443
"""gRPC's default, even without TLS."""
_SCHEME: Final = re.compile(r"(?i)(?:(unix):(?://)?|(?:dns|passthrough):(?:///|/)?(?!/)|http://)(?![0-9]+$)")
"""The prefixes that grpc-go resolves, and that of OpenTelemetry's own settings. `dns:4317` is a host and a port."""
_PROBLEMS: Final = {"https": "uses TLS", "unixs": "uses TLS", "dns": "names a DNS server"}
_EXPECTED: Final = "expected HOST:PORT such as localhost:4317, dns:///HOST:PORT or unix:///PATH, without TLS"


class TracingConfig(NamedTuple):
    """The `--distributed-tracing-*` flags. `address` is the gRPC target of an OTLP collector."""

    address: str
    service_name: str
    instance_id: str
    samples_per_million: int
    """The sampling rate for requests without a trace context. Other requests follow the client's decision."""


def collector_url(target: str) -> Url:
    """Return the URL to dial for a gRPC target. Raises `ConfigError` with the reason if there is none."""
    scheme = _SCHEME.match(target)
    rest = target[scheme.end() :] if scheme else target
    if "://" in rest:
        raise _undialable(_PROBLEMS.get(target.partition(":")[0].lower(), "has an unsupported scheme"))
    address = rest.rpartition("@")[2]  # no credentials are sent
    if address_of(address) is not None or (address and ":" not in address.rpartition("]")[2]):
        address = with_port(address.strip("[]"), _GRPC_PORT)
    try:
        url = parse_url(f"unix://{rest}" if scheme and scheme[1] else f"http://{address}")
    except ConfigError:
        raise _undialable("is malformed") from None
    return url._replace(host=url.host or "localhost")


def _undialable(problem: str) -> ConfigError:
    return ConfigError(f"--distributed-tracing-address {problem}; {_EXPECTED}")


def check_tracing(config: TracingConfig) -> TracingConfig:
    """Validate and return `config`. Raises `ConfigError` if it is invalid. As in etcd, no address prevents a start."""
    if not 0 <= config.samples_per_million <= _MILLION:
        rate = config.samples_per_million
        raise ConfigError(f"--distributed-tracing-sampling-rate={rate}: expected 0 to 1000000 samples per million")
    return config
