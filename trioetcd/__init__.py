"""An etcd-compatible key-value store in Python, with a CLI and clients for asyncio, Trio and blocking code."""

__all__ = ["__version__"]

__version__ = "1.5.0"
