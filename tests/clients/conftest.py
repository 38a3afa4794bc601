"""The cluster that the clients talk to is the one of the end-to-end tests."""

from tests.harness.fixtures import cluster, etcdctl_version  # noqa: F401
