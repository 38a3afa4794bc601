"""A consistent key-value store with etcd's API: its server, client, commands and test tools."""

from kvstore import _old_paths

_old_paths.install()
