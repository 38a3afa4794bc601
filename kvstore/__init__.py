"""An etcd-compatible, Raft-based consistent key-value store."""

from kvstore import _old_paths

_old_paths.install()
