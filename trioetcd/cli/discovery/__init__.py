"""Discovers members through DNS SRV records or a registry in another cluster."""
