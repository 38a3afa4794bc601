"""Options for a short run of chaos on a program, and a way to find what it leaves behind."""

from pathlib import Path

from tests.harness.chaos import ENVIRONMENT

SMALL = ("--seed=1", "--size=1", "--fault-seconds=0.3", "--pause-seconds=0.1")
SERVICE = ("--", "sh", "-c", "while :; do etcdctl put alive $KVSTORE_COPY; sleep 0.2; done")


def leaked_processes(directory):
    """Return the processes that inherited a run's marker."""
    marker, found = f"RUN_MARKER={directory}".encode(), []
    for path in Path("/proc").glob("[0-9]*/environ"):
        try:
            if marker in path.read_bytes().split(b"\0"):
                found.append(path.with_name("cmdline").read_bytes())
        except OSError:
            continue
    return found


def marked(directory, **variables):
    return {"env": {**ENVIRONMENT, "RUN_MARKER": str(directory), **variables}}
