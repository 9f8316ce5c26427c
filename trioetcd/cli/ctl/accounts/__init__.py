"""`auth apply` and `auth export`, which keep users and roles in a file. They use only etcd's ordinary RPCs.

`apply.py` reads the wanted state from the file and the current one from the cluster. `plan.py` orders the changes
between them without any I/O, and `apply.py` then sends one request for each. Read those two first.
"""

CERTIFICATE_ONLY = "password was given for no password user"
"""Part of the error for a login as a user that was added without a password. Nothing else reveals such a user."""
