"""Generates the monitoring component's PrometheusRules from alerts.yaml. Run `python -m scripts.prometheus_rule`."""

from pathlib import Path

import yaml

_CONTRIB = Path(__file__).parents[1] / "contrib"
ALERTS = _CONTRIB / "prometheus" / "alerts.yaml"
RULES = _CONTRIB / "kubernetes" / "components" / "monitoring" / "rules.yaml"


class _Dumper(yaml.SafeDumper):
    """Keeps the lines of an expression, which the default style would escape."""

    def represent_scalar(self, tag: str, value: str, style: str | None = None) -> yaml.ScalarNode:
        return super().represent_scalar(tag, value, "|" if "\n" in value else style)


def current_rules() -> str:
    """Each group is an object of its own, so that a patch can delete it by name."""
    objects = [
        {
            "apiVersion": "monitoring.coreos.com/v1",
            "kind": "PrometheusRule",
            "metadata": {"name": group["name"], "labels": {"app": "trioetcd"}},
            "spec": {"groups": [group]},
        }
        for group in yaml.safe_load(ALERTS.read_text())["groups"]
    ]
    heading = "# Generated from contrib/prometheus/alerts.yaml by `make generate`.\n"
    return heading + yaml.dump_all(objects, Dumper=_Dumper, sort_keys=False, width=110)


if __name__ == "__main__":
    RULES.write_text(current_rules())
