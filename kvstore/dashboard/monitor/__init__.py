"""The state of any etcd cluster, seen through its client API: for ``kvstore status`` and ``ui``."""
