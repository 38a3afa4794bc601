"""The protocol between members: handshake, Raft messages, calls and snapshots."""
