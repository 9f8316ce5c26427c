"""`import` reads a TTL as spreadsheets, jq and etcd's JSON gateway write it."""

import pytest

from trioetcd.tools.keys.lines import LeaseLine, LineError, read_line


@pytest.mark.parametrize("ttl", ["6000", "6000.0", "6e3", '"6000"', '"6000.0"'])
def test_an_integer_lease_ttl_is_accepted_as_an_int_a_float_or_a_string(ttl):
    line = read_line(f'{{"lease": "1f", "ttl": {ttl}}}')
    assert line == LeaseLine(0x1F, 6000)
    assert type(line.ttl) is int


@pytest.mark.parametrize(
    "ttl", ["0", "-1", "1.5", '"1.5"', "true", '"true"', "null", '""', '"60s"', "NaN", "Infinity", "1e30", "[60]"]
)
def test_a_non_integer_lease_ttl_is_rejected(ttl):
    with pytest.raises(LineError, match="whole number of seconds"):
        read_line(f'{{"lease": "1f", "ttl": {ttl}}}')


def test_the_mark_of_a_lock_must_be_a_boolean():
    with pytest.raises(LineError, match="true or false"):
        read_line('{"lease": "1f", "ttl": 60, "has_lock": "false"}')
