"""Real server processes and external programs, shared by the tests and the benchmarks. It imports from neither."""
