"""Client commands, with the flags, environment variables, exit codes and output of etcdctl 3.7.

    settings.py     global options, from flags and `ETCDCTL_*` variables
    command.py      wraps an async function with a connection, a timeout and exit codes
    output/         simple, json, fields, table and protobuf output

The commands use etcd's public API, so they work with any etcd v3 server. Only a few, such as `top --clients`, need
trioetcd.

Read `command.py` first, and then `keys.py` for typical commands.
"""
