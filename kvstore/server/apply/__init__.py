"""Check requests and execute log entries, with the same result on every member."""
