"""The write-ahead log, which makes Raft's entries and votes durable."""
