"""All faults and all workloads, in a process of its own beside the tests that only compute:
``python -m tests.jepsen.rounds.mix DIRECTORY``, an empty one. It has `RESULT` and the run's files
then.
"""

import ctypes
import faulthandler
import gc
import pickle
import signal
import sys
from dataclasses import replace
from pathlib import Path
from typing import Final

from jepsen.runner import Plan, Result, run
from kvstore.cli.main import GC_OBJECTS
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.cluster.processes.server_version import ask
from kvstore.nemesis import tuning
from kvstore.nemesis.catalogue import SERVER_MIX

MIX: Final = Plan(
    seed=4,
    overlap=True,
    required=tuple(SERVER_MIX),
    # Short faults, and a rate that leaves two cores some air: it is the faults that should make
    # members slow, not the load.
    fault_s=1.2,
    pause_s=0.5,
    clients=2,
    rate=4.0,
)
STALL_S: Final = 600.0
"""A run hangs if it begins no fault for this long. Its total time depends on the machine's load."""
RESULT: Final = "result.pickle"
PR_SET_PDEATHSIG: Final = 1


def read(directory: Path) -> tuple[Result, list[str]]:
    """Return what came of the run in a directory, and the lines that it said."""
    read: tuple[Result, list[str]] = pickle.loads((directory / RESULT).read_bytes())
    return read


def main() -> None:
    # If the tests are killed, it is as if it was interrupted: members and mounts go.
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGINT)
    gc.set_threshold(GC_OBJECTS)  # as in `kvstore chaos`
    directory, said = Path(sys.argv[1]), list[str]()
    flags = tuning.flags(ask(PROGRAM, "--help"), ())

    def say(line: str) -> None:
        said.append(line)
        print(line, flush=True)
        faulthandler.dump_traceback_later(STALL_S / 4)

    result = run(replace(MIX, flags=flags, directory=directory / "run"), say)
    (directory / RESULT).write_bytes(pickle.dumps((result, said)))


if __name__ == "__main__":
    main()
