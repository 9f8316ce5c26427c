"""Replicated auth state (users, roles and permissions) and permission checks."""
