"""What a member keeps on disk: the write-ahead log (`wal`) and the database (`backend`)."""
