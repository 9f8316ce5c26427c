"""The replicated users, roles and permissions, and the checks against them.

A change to a user or role is a log entry, which `changes.py` applies to `state.py`. `access.py` decides whether a user
may make a request. A write is checked again when it is applied, so that every member refuses it if its permission was
revoked meanwhile. `store.py` joins these parts, so read it first. Tokens and password checks are not replicated, and
are in `node/auth/`.
"""
