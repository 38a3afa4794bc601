"""The error of a local cluster that cannot start."""


class LocalError(Exception):
    """The cluster cannot be started; the text names the option or port at fault."""
