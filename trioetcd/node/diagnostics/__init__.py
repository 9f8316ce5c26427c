"""Helpers that describe a member's activity: slow operations, tasks, CPU profiles and request summaries."""
