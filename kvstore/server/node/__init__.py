"""The member core: synchronous code that joins Raft to the store. Start with `member`."""
