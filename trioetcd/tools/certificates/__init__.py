"""`trioetcd cert`: a small certificate authority for a cluster and its clients.

Read `operations.py` first. To create or renew a certificate, it has `issuing.py` sign it, and saves it in the layout
that `directory.py` defines.
"""
