"""The commands that run and configure members: `serve`, `join`, `cluster` and `config`."""
