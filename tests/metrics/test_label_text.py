"""Integers lose their `.0`, as in Go, but text that only looks like one is unchanged."""

import pytest
from prometheus_client.parser import text_string_to_metric_families

from trioetcd.metrics import ProcessMetrics
from trioetcd.metrics.registry import certificates_text


@pytest.mark.parametrize("name", ["Corp Root CA 2.0", "CA -1.0", 'CA 2.0" x', "CA 2.0\nx", 'a,le="1.0"', "a} 2.0"])
def test_a_label_keeps_its_text(name: str) -> None:
    text = certificates_text(ProcessMetrics(certificate_expiries={("client", "ca", name, "1f"): 5.0})).decode()
    (sample,) = (one for family in text_string_to_metric_families(text) for one in family.samples)
    assert sample.labels["name"] == name
    assert '"} 5\n' in text
