"""`trioetcd cert`: a small certificate authority for a cluster and its clients.

Read `commands.py` first. A command that creates or renews a certificate has `issuing.py` sign it, and saves it in the
layout that `directory.py` defines.
"""
