"""The error of a local cluster that cannot start."""


class LocalError(Exception):
    """The cluster cannot be started; the text names the option or port at fault."""


class Damaged(LocalError):
    """The members' data directories cannot form a quorum, so the cluster needs a repair."""
