"""A member whose garbage collector is off, and that reports its objects on SIGUSR2.

``python tests/harness/census.py server FLAGS`` writes each report beside its data directory.
"""

import gc
import json
import signal
import struct
import sys
from collections import Counter
from pathlib import Path
from types import FrameType, FunctionType, MethodType

from kvstore.cluster.processes.launch import wait_until

PROGRAM = (sys.executable, "-P", __file__, "server")


def take_census(member):
    """Return the cycles that a member has left since the last census, and its living objects."""
    report = Path(f"{member.data_dir}.census")
    report.unlink(missing_ok=True)
    member.process.send_signal(signal.SIGUSR2)
    wait_until(report.exists, 60, "a census", poll_s=0.005)
    found = json.loads(report.read_text())
    return found["cycles"], Counter(found["living"])


def _name(thing):
    if isinstance(thing, FrameType):
        return f"frame of {thing.f_code.co_qualname}"
    if isinstance(thing, FunctionType | MethodType):
        return thing.__qualname__
    return type(thing).__qualname__


def _in_cycles(garbage):
    """Leave out what the cycles merely refer to."""
    left = {id(thing): thing for thing in garbage}
    while True:
        holders = {
            number: thing
            for number, thing in left.items()
            if any(id(other) in left for other in gc.get_referents(thing))
        }
        if len(holders) == len(left):
            return holders.values()
        left = holders


def _report(path):
    struct._clearcache()  # It keeps a format for each size of a batch, up to a hundred.
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    cycles = Counter(map(_name, _in_cycles(gc.garbage)))
    gc.garbage.clear()
    gc.collect()
    living = Counter(type(thing).__qualname__ for thing in gc.get_objects())
    path.with_suffix(".new").write_text(json.dumps({"cycles": cycles, "living": living}))
    path.with_suffix(".new").replace(path)


def main():
    from kvstore.cli.main import main as kvstore

    [data_dir] = [word.partition("=")[2] for word in sys.argv if word.startswith("--data-dir=")]
    gc.disable()
    gc.enable = lambda: None
    signal.signal(signal.SIGUSR2, lambda *_: _report(Path(f"{data_dir}.census")))
    freeze = gc.freeze

    def freeze_only_before_any_connection():
        gc.freeze = lambda: None
        freeze()

    gc.freeze = freeze_only_before_any_connection
    sys.exit(kvstore(sys.argv[1:]))


if __name__ == "__main__":
    main()
