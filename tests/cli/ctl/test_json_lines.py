"""`import` reads a TTL as spreadsheets, jq and etcd's JSON gateway write it, and refuses a killed export's output."""

import io
import select

import pytest

from trioetcd.tools.keys.lines import KeyLine, LeaseLine, LineError, line_text, read_line, read_lines, showing_failure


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


class Pipe(io.RawIOBase):
    """Records each content at which a killed writer can leave a pipe. Only writes of up to PIPE_BUF are atomic."""

    def __init__(self):
        self.content, self.ends = b"", []

    def writable(self):
        return True

    def write(self, data):
        start, self.content = len(self.content), self.content + bytes(data)
        self.ends += [len(self.content)] if len(data) <= select.PIPE_BUF else range(start + 1, len(self.content) + 1)
        return len(data)


@pytest.mark.parametrize(("count", "size"), [(1, 1), (300, 37), (3, 10_000)])
def test_an_export_that_is_killed_after_its_first_line_leaves_a_pipe_within_a_line(count, size):
    lines = [f"{line_text(KeyLine(b'%03d' % number, b'}' * size, 0))}\n".encode() for number in range(count)]
    with io.BufferedWriter(pipe := Pipe()) as output, showing_failure(output) as write:
        for line in lines:
            write(line)
            assert pipe.content
    assert pipe.content == b"".join(lines)
    for end in pipe.ends[:-1]:
        with pytest.raises(LineError, match="invalid JSON"):
            [*read_lines(pipe.content[:end].decode().splitlines())]


def test_an_interrupted_export_does_not_wait_for_its_stalled_reader_again(monkeypatch):
    def stall(_):
        waits.append(len(waits))
        raise KeyboardInterrupt

    def export():
        with showing_failure(output) as write:
            write(line)
            monkeypatch.setattr(pipe, "write", stall)
            for _ in range(10_000):
                write(line)

    waits, line = [], f"{line_text(KeyLine(b'k', b'v', 0))}\n".encode()
    with io.BufferedWriter(pipe := Pipe(), 1000 * len(line)) as output:
        with pytest.raises(KeyboardInterrupt):
            export()
        monkeypatch.undo()
    assert waits == [0]
