"""The release check of memory: `python -m tests memory`."""
