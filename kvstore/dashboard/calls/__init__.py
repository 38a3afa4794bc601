"""The calls that a cluster serves, for ``kvstore monitor`` and for the page Calls."""
