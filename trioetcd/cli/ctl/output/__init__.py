"""etcdctl's output formats, which scripts parse, so they match its output exactly.

A command passes its response to `display.py`, which selects the format that `--write-out` names. Read that first.
`util/terminal.py` escapes keys and values when the output is a terminal.
"""
