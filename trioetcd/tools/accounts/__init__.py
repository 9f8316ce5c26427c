"""`auth apply` and `auth export`, which keep users and roles in a file. They use only etcd's ordinary RPCs.

`preparation.py` compares the wanted state in the file with the current one in the cluster, and refuses what could lock
the caller out. `plan.py` orders the changes without any I/O. Read those two first. The command then sends one request
for each change.
"""

CERTIFICATE_ONLY = "password was given for no password user"
"""Part of the error for a login as a user that was added without a password. Nothing else reveals such a user."""
