"""An export is sent completely, even if the collector has no reason to send anything meanwhile."""

from types import SimpleNamespace

from trio.testing import memory_stream_pair

from trioetcd.log import null_logger
from trioetcd.net.http2 import encode_block
from trioetcd.net.http2 import frames as f
from trioetcd.node.monitoring.collector import REQUEST_BYTES_MAX, Collector


async def test_a_collector_with_large_windows_receives_the_whole_request(autojump_clock, nursery):
    async def serve(stream):
        window = 2 * REQUEST_BYTES_MAX
        await stream.send_all(f.settings({f.Setting.INITIAL_WINDOW_SIZE: window}) + f.window_update(0, window))
        received = 0
        while received < REQUEST_BYTES_MAX:
            received += len(await stream.receive_some())
        trailers = encode_block([(b"grpc-status", b"0")], status=200).data
        await stream.send_all(f.frame(f.HEADERS, f.END_HEADERS | f.END_STREAM, 1, trailers))

    async def dial(_url):
        ours, theirs = memory_stream_pair()
        nursery.start_soon(serve, theirs)
        return ours

    tracer = SimpleNamespace(queued=1, dropped=0, take=lambda size: (bytes(size), 1))
    collector = Collector(tracer=tracer, address="collector:1", dialer=SimpleNamespace(dial=dial), log=null_logger())
    assert await collector.export()
