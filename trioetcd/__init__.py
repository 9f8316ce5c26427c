"""An etcd-compatible cluster member and its client, as Trio programs."""

__all__ = ["__version__"]

__version__ = "1.0.0"
