"""Clusters at rest, with the flags that episodes use."""

import contextlib
import functools
import threading

from jepsen.chaos import tuning
from jepsen.chaos.invocation import ask
from jepsen.chaos.nemesis import start_cluster
from jepsen.episodes.model.state import Limits
from jepsen.episodes.session import Session, Tally
from kvstore.testing.launch.processes import PROGRAM


@functools.cache
def flags():
    return tuning.flags(ask(PROGRAM, "--help"), (), at_rest=True) + tuning.snapshot_flags(())[0]


@contextlib.contextmanager
def new_session(directory, size=1, program=PROGRAM):
    with start_cluster(size, directory / "members", (), program=program, flags=flags()) as cluster:
        cluster.root_password = "root"
        yield Session(cluster, Limits(), Tally(), threading.Event())
