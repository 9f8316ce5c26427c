"""The commands that run and configure members: `serve`, `join`, `cluster` and `config`.

Each `*_command.py` has only a command's options and help, so that `--help` does not load the server. Read `serve.py`
first: it builds the configuration, the logger and the real environment, and walks `startup/steps.py`. `join` does
the same with a cluster to join, and `cluster` starts several `serve` processes.
"""
