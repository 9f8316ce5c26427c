"""The `/metrics` and `/health` endpoints of `backup run` and `standby follow`."""

from trioetcd.cli.metrics_option import metrics_option
from trioetcd.cli.status_server import serving_status

__all__ = ["metrics_option", "serving_status"]
