"""Clusters at rest, with the flags that episodes use."""

import contextlib
import functools
import threading

from jepsen.episodes.session import Session, Tally
from jepsen.model.state import Limits
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.cluster.processes.server_version import ask
from kvstore.nemesis import tuning
from kvstore.nemesis.driver import start_cluster


@functools.cache
def flags():
    return tuning.flags(ask(PROGRAM, "--help"), (), at_rest=True) + tuning.snapshot_flags(())[0]


@contextlib.contextmanager
def new_session(directory, size=1, program=PROGRAM):
    with start_cluster(size, directory / "members", (), program=program, flags=flags()) as cluster:
        cluster.root_password = "root"
        yield Session(cluster, Limits(), Tally(), threading.Event())
