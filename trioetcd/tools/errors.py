"""The failures that a tool explains to its user. The command prints the message, and chooses the exit code."""


class ToolFailed(Exception):
    """A tool has refused to start its work, or cannot finish it."""


class InvalidInput(ToolFailed):
    """The cause is in a file or a value that the user has given."""
