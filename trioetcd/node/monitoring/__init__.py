"""Reports what a member does: metrics, status overviews, the audit log, traces and slow requests.

State is read on demand: `metrics.py` and `overview.py` collect the components' `status()` values when a page is
requested. Calls are reported as they finish: `calls.py` passes each to the observers that flags have enabled, such as
the audit log and tracing. A disabled observer costs a call nothing.

Read `member_view.py` first. It is the view of a member that the front ends are given.
"""
