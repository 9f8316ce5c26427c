"""The metrics and health server of the long-running replication commands."""

import json
from pathlib import Path
from types import SimpleNamespace

import click
import pytest
import trio
from click.testing import CliRunner

from tests.harness.servers import free_ports
from tests.harness.wire import Connection
from trioetcd.cli.metrics_option import metrics_option
from trioetcd.cli.status_server import serving_status
from trioetcd.config import Url
from trioetcd.log import null_logger
from trioetcd.metrics.families import Row

ROWS = (Row("job_lag_seconds", "Lag.", lambda s: s.lag), Row("job_errors_total", "Errors.", lambda s: s.errors))


def get(port: int, path: str) -> tuple[int, str]:
    with Connection(("127.0.0.1", port)) as http:
        response = http.request("GET", path)
    return response.status, response.body.decode()


async def test_metrics_and_health_endpoints_reflect_the_current_job_status() -> None:
    (port,), status = free_ports(1), SimpleNamespace(problem="", lag=0.5, errors=0)
    async with serving_status([Url("http", "127.0.0.1", port)], status=lambda: status, rows=ROWS, log=null_logger()):
        assert await trio.to_thread.run_sync(get, port, "/health") == (200, '{"health":"true","reason":""}')
        status.problem, status.lag, status.errors = 'the "source" is down', float("inf"), 3
        code, body = await trio.to_thread.run_sync(get, port, "/health")
        assert (code, json.loads(body)) == (503, {"health": "false", "reason": status.problem})
        code, body = await trio.to_thread.run_sync(get, port, "/metrics")
    assert code == 200
    assert "# TYPE job_lag_seconds gauge\njob_lag_seconds +Inf\n" in body
    assert "# TYPE job_errors_total counter\njob_errors_total 3.0\n" in body


@pytest.mark.parametrize(
    ("url", "message"), [("https://127.0.0.1:1", "TLS is not supported"), ("nonsense", "nonsense")]
)
def test_an_https_or_malformed_metrics_url_is_rejected(url: str, message: str) -> None:
    result = CliRunner().invoke(
        click.command()(metrics_option(lambda metrics_urls: None)), ["--listen-metrics-urls", url]
    )
    assert (result.exit_code, message in result.output) == (2, True)


@pytest.mark.parametrize("scheme", ["http", "unix"])
async def test_both_schemes_that_the_refusal_of_tls_names_are_served(scheme: str, socket_folder: Path) -> None:
    command = click.command()(metrics_option(lambda metrics_urls: metrics_urls))
    (port,), path = free_ports(1), socket_folder / "s"
    with pytest.raises(click.BadParameter, match="use an http or unix URL"):
        command.main([f"--listen-metrics-urls=https://127.0.0.1:{port}"], standalone_mode=False)
    url = f"unix://{path}" if scheme == "unix" else f"http://127.0.0.1:{port}"
    urls = command.main([f"--listen-metrics-urls={url}"], standalone_mode=False)
    async with serving_status(urls, status=lambda: SimpleNamespace(problem=""), rows=(), log=null_logger()):
        stream = (
            await trio.open_unix_socket(path) if scheme == "unix" else await trio.open_tcp_stream("127.0.0.1", port)
        )
        async with stream:
            await stream.send_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
