"""The `gateway` and `grpc-proxy` commands, which run the programs in `tools/proxy/`.

Each `*_command.py` has a command's options and help. The module without that suffix turns them into settings, and is
imported only when the command runs.
"""
