"""What etcd's API defines beside its messages: the RPCs, the errors and the version."""
