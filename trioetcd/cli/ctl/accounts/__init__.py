"""`auth apply` and `auth export`, which keep users and roles in a file. They use only etcd's ordinary RPCs."""

CERTIFICATE_ONLY = "password was given for no password user"
"""Part of the error for a login as a user that was added without a password. Nothing else reveals such a user."""
