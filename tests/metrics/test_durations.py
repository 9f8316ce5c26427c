"""Histograms have etcd's buckets for Prometheus, and finer buckets for /ui."""

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from trioetcd.metrics.durations import Histogram
from trioetcd.metrics.histograms import family_text


def exported(name: str, histogram: Histogram) -> list[Sample]:
    (family,) = text_string_to_metric_families(family_text(name, "text", {"": histogram}))
    return family.samples


def test_fine_grained_histogram_buckets_are_merged_into_etcd_buckets_on_export() -> None:
    histogram = Histogram(first_bound_seconds=0.001, bounds=3)
    for seconds in (0.00001, 0.0003, 0.001, 0.0012, 0.002, 0.003, 0.004, 0.1):
        histogram.observe(seconds)
    samples = {one.labels["le"]: one.value for one in exported("name", histogram) if "le" in one.labels}
    assert samples == {"0.001": 3, "0.002": 5, "0.004": 7, "+Inf": 8}


def test_a_histogram_whose_name_ends_in_milliseconds_is_exported_in_milliseconds() -> None:
    histogram = Histogram(first_bound_seconds=0.1, bounds=2)
    histogram.observe(0.15)
    samples = {one.labels.get("le"): one.value for one in exported("name_milliseconds", histogram)}
    assert {"100": 0, "200": 1, "+Inf": 1}.items() <= samples.items()
    assert 150 in samples.values()


def test_histogram_totals_omit_trailing_empty_buckets() -> None:
    histogram = Histogram(first_bound_seconds=0.032, bounds=3)
    assert histogram.totals()["buckets"] == []
    for seconds in (0.0005, 0.0011, 0.0012):
        histogram.observe(seconds)
    told = histogram.totals()
    assert (told["count"], told["first_bound_seconds"], told["buckets"]) == (3, 0.001, [1, 2])
