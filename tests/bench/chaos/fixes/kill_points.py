"""Start a member that kills itself at a point that a test could only hit by luck.

python -m tests.bench.chaos.fixes.kill_points POINT NAME <flags>
"""

from __future__ import annotations

import os
import signal
import sys

from jepsen.mutants.registry import Patches
from kvstore.server.main.snapshots import MemberSnapshots
from kvstore.server.storage.backend.pack import PackedFile
from tests.bench.chaos.fixes import server

POINTS = {
    "before-a-snapshot-is-installed": (MemberSnapshots, "install"),
    "before-a-copy-is-finished": (PackedFile, "finish"),
}

if __name__ == "__main__":
    Patches().set(*POINTS[sys.argv[1]], lambda *_: os.kill(os.getpid(), signal.SIGKILL))
    sys.exit(server.main(sys.argv[2:]))
