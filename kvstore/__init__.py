"""A consistent key-value store with etcd's API: its server, client, commands and test tools."""

from kvstore import _old_paths

_old_paths.install()

TYPE_CHECKING = False  # Importing `typing` would delay the handling of signals in `__main__`.
if not TYPE_CHECKING:
    __getattr__ = _old_paths.old_attribute
