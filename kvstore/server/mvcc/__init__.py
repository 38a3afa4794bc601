"""The multi-version key-value store: revisions, the key index, ranges, compaction and hashes."""
