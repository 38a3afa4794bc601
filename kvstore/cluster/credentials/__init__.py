"""Access to a test cluster: its certificates, its users, and calls as root."""
