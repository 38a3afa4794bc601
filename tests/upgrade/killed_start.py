"""The present tree, killed during its start: ``python killed_start.py MOMENT server FLAGS...``"""

import os
import signal
import sys

from kvstore.cli.main import main
from kvstore.server.main.process import Server

MOMENTS = ("before a rename", "after a rename", "with a leader", "before it serves")
"""In the order of a start. A rename commits a migrated log, or a new identity."""


def die(*_):
    os.kill(os.getpid(), signal.SIGKILL)


def rename_and_die(*paths, rename=os.replace):
    rename(*paths)
    die()


def die_with_a_leader(server):
    if server.parts.member.raft.leader:
        die()


async def work_and_die(server, work=Server.work):
    await work(server)
    die()


if __name__ == "__main__":
    patches = (
        (os, "replace", die),
        (os, "replace", rename_and_die),
        (Server, "leader_changed", die_with_a_leader),
        (Server, "work", work_and_die),
    )
    setattr(*patches[MOMENTS.index(sys.argv.pop(1))])
    sys.exit(main())
