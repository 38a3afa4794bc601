"""Notices that a cluster was restored, after which its revisions name other changes."""

from kvstore.dashboard.monitor.state import ClusterState


class Restores:
    """Compares each poll with the earlier ones. A fact that is empty or 0 is unknown.

    Attributes:
        count: the restores so far. What was read under another count belongs to another history.
    """

    def __init__(self) -> None:
        self.count = 0
        self._ids: dict[str, str] = {}
        self._progress: dict[str, int] = {}

    def contradicts(self, state: ClusterState) -> bool:
        """Return whether the cluster has another identity than before, or has gone back."""
        ids, progress = _facts(state)
        replaced = any(self._ids.get(name, id_) != id_ for name, id_ in ids.items())
        return replaced or any(now < self._progress.get(name, 0) for name, now in progress.items())

    def record(self, state: ClusterState) -> None:
        if self.contradicts(state):
            self.count += 1
            self._ids.clear()
            self._progress.clear()
        ids, progress = _facts(state)
        self._ids |= ids
        self._progress |= progress


def _facts(state: ClusterState) -> tuple[dict[str, str], dict[str, int]]:
    """Return the identity and the progress of the members whose reads a quorum has confirmed."""
    current = [member for member in state.members if member.serves and not member.learner]
    ids = {
        "cluster": max((member.cluster_id for member in current), default=""),
        "history": max((member.history for member in current), default=""),
    }
    progress = {
        "revision": max((member.revision for member in current), default=0),
        # etcd has no history id, but a restore begins a new log. Only Status, which also gives the
        # version, has the current index: that of the metrics is cached.
        "index": max((m.commit_index or 0 for m in current if m.version), default=0),
    }
    return (
        {name: id_ for name, id_ in ids.items() if id_},
        {name: number for name, number in progress.items() if number},
    )
