"""The package's exception."""


class TidemarkError(Exception):
    """A cluster did not start, or a command failed. The message includes what the program reported."""
