"""The database: ordered tables of bytes with atomic commits, in LMDB or in memory."""
