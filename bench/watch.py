"""Measures watch fan-out: events delivered per second, and the latency from a put to its delivery.

It runs as a subprocess (`python -m bench.watch ADDRESS WORKLOAD SECONDS PID ...`) to separate its CPU time, and starts
counting the servers' CPU time once the streams are open. Each value carries the time at which it was sent.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Sequence

from bench.json_workloads import WatchWorkload, workload_of
from bench.measure import Measurement, Usage, latency_fields, run_own_generator
from bench.streams import FanOut

SAMPLED_STREAMS = 10  # Decoding timestamps is expensive, so only paced workloads sample every stream.


def run(address: tuple[str, int], workload: WatchWorkload, *, seconds: float, pids: Sequence[int]) -> Measurement:
    """Measure a watch workload. One operation is one delivered event."""
    arguments = (f"{address[0]}:{address[1]}", workload.name, seconds, *pids)
    return run_own_generator("bench.watch", *arguments, seconds_max=seconds + 90)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("address")
    parser.add_argument("workload")
    parser.add_argument("seconds", type=float)
    parser.add_argument("pids", type=int, nargs="+")
    options = parser.parse_args()
    host, _, port = options.address.partition(":")
    workload = workload_of(options.workload)
    assert isinstance(workload, WatchWorkload), f"{workload.name} is not a watch workload"
    streams = workload.streams or workload.watchers
    fan_out = FanOut((host, int(port)))
    fan_out.open_streams(
        workload.watched_keys, streams, sampled=streams if workload.puts_per_second else SAMPLED_STREAMS
    )
    fan_out.open_writers(workload.writers)
    before = Usage.of(*options.pids)
    seconds = fan_out.run(seconds=options.seconds, puts_per_second=workload.puts_per_second)
    used = Usage.of(*options.pids).cpu_seconds - before.cpu_seconds
    report = {"operations": fan_out.delivered, "seconds": seconds, "server_cores": used / seconds}
    print(json.dumps(report | latency_fields(fan_out.latencies)))
    fan_out.close()


if __name__ == "__main__":
    main()
