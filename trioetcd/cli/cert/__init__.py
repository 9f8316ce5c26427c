"""`trioetcd cert`: a small certificate authority for a cluster and its clients.

Each command in `commands.py` loads the CA from its directory (`directory.py`), has `issuing.py` sign a certificate, and
saves the result.
"""
