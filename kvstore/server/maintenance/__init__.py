"""Upkeep of the database: commits, compaction, defragmentation, backups and corruption checks."""
