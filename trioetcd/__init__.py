"""An etcd-compatible cluster member and its client, as Trio programs."""

__all__ = ["__version__"]

__version__ = "0.8.0"
