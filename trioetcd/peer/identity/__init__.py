"""Exchanges the statements that `node/identity/` judges."""
