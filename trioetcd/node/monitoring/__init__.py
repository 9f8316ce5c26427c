"""Observability: metrics, status overviews, profiling, audit logs, traces and slow request logs.

Disabled observers add no per-call overhead.
"""
