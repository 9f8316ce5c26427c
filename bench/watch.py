"""Watch fan-out: events that reach their watchers a second, and the time from a put to its deliveries.

It runs as a process of its own (`python -m bench.watch ADDRESS WORKLOAD SECONDS PID ...`), so that its CPU time is
measured apart; it reads that of the servers itself, once the streams are open. Each put's value is the time at which it
was sent; a sample of the deliveries reads it back.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Sequence

from bench.json_workloads import WatchWorkload, workload_of
from bench.measure import Measurement, Usage, latency_fields, run_own_generator
from bench.streams import FanOut

SAMPLED_STREAMS = 10  # all of them when puts are paced; reading values back costs the generator


def run(address: tuple[str, int], workload: WatchWorkload, *, seconds: float, pids: Sequence[int]) -> Measurement:
    """Measure one watch workload on the servers with these pids; operations are deliveries."""
    asked = (f"{address[0]}:{address[1]}", workload.name, seconds, *pids)
    return run_own_generator("bench.watch", *asked, seconds_max=seconds + 90)


def main() -> None:
    """The process that watches and puts."""
    parser = argparse.ArgumentParser()
    parser.add_argument("address")
    parser.add_argument("workload")
    parser.add_argument("seconds", type=float)
    parser.add_argument("pids", type=int, nargs="+")
    options = parser.parse_args()
    host, _, port = options.address.partition(":")
    workload = workload_of(options.workload)
    assert isinstance(workload, WatchWorkload), f"{workload.name} sends requests; it is for bench.generator"
    streams = workload.streams or workload.watchers
    fan_out = FanOut((host, int(port)))
    fan_out.open_streams(workload.watched_keys, streams, sampled=streams if workload.puts_a_second else SAMPLED_STREAMS)
    fan_out.open_writers(workload.writers)
    before = Usage.of(*options.pids)
    seconds = fan_out.run(seconds=options.seconds, puts_a_second=workload.puts_a_second)
    used = Usage.of(*options.pids).cpu_seconds - before.cpu_seconds
    report = {"operations": fan_out.delivered, "seconds": seconds, "server_cores": used / seconds}
    print(json.dumps(report | latency_fields(fan_out.latencies)))
    fan_out.close()


if __name__ == "__main__":
    main()
