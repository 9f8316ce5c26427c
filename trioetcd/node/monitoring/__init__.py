"""Observability: metrics, status overviews, audit logs, traces and slow request logs.

Disabled observers add no per-call overhead.
"""
