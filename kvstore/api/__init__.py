"""The RPCs, errors and version of etcd's API. Its messages are in `kvstore.pb`."""
