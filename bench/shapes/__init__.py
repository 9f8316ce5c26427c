"""The `shapes` benchmark: the CPU time of requests that the other benchmarks lack."""
