"""Validation and proposal of membership changes."""
