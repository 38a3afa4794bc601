"""Reads the Raft logs of members from their files, for ``kvstore log`` and the dashboard."""
