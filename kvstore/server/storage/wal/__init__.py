"""The write-ahead log."""

from kvstore.server.storage.wal.log import Appended, Batch, Recovered, Wal

__all__ = ["Appended", "Batch", "Recovered", "Wal"]
