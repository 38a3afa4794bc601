"""The network between a test cluster's members: TCP proxies (`links`) or `namespaces`."""
