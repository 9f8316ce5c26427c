"""A seeded model test of the storage stack on real LevelDB. See `__main__.py`."""
