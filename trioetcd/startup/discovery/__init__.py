"""Finds members that the flags do not list, through DNS SRV records or a registry in another cluster.

`first_start.py` runs either method before a member's first start, and the result takes the place of
`--initial-cluster`. Read it first. `endpoints.py` finds client URLs for the proxies.
"""
