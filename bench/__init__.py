"""Benchmarks that compare trioetcd with etcd on the same machine, with the same requests, in the same run."""
