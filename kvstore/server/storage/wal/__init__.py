"""The write-ahead log, which makes Raft's entries and votes durable."""

from kvstore.server.storage.wal.log import Appended, Batch, Recovered, Wal

__all__ = ["Appended", "Batch", "Recovered", "Wal"]
