"""A consistent key-value store with etcd's API: its server, client, commands and test tools."""
