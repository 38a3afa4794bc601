"""The errors of a local cluster."""


class LocalError(Exception):
    """The cluster cannot be started or reached; the text names the option or port at fault."""


class Damaged(LocalError):
    """The members' data directories cannot form a quorum, so the cluster needs a repair."""


class WritesMissing(Damaged):
    """The members could serve, but without writes that the cluster may have acknowledged."""


class Locked(LocalError):
    """Another run has the data directory."""


class NoCluster(LocalError):
    """No cluster runs in the data directory."""
