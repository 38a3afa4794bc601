"""etcd's own programs, and waiting for what they do."""

import contextlib
import subprocess

from kvstore.cluster.processes.launch import wait_until
from tests.harness.etcd_programs import etcd_binary

WAIT_S = 60


def eventually(condition):
    return wait_until(condition, WAIT_S, "the condition holds")


@contextlib.contextmanager
def running(*command):
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def etcdctl(cluster, *words):
    endpoints = ",".join(cluster.endpoints)
    return running(etcd_binary("etcdctl"), f"--endpoints={endpoints}", *words)


def starting_at(cluster, number):
    """Return all endpoints, so that a client uses this member first."""
    return cluster.endpoints[number:] + cluster.endpoints[:number]
