"""Start a member that reaches a situation which a test could only hit by luck, or after minutes.

python -m tests.bench.chaos.fixes.variants VARIANT NAME <flags>
"""

from __future__ import annotations

import os
import signal
import sys
from typing import Any

from jepsen.mutants.registry import Patches
from kvstore.server.lease.lessor import Lessor
from kvstore.server.main.snapshots import MemberSnapshots
from kvstore.server.storage.backend.pack import PackedFile
from kvstore.server.storage.wal.log import Wal
from tests.bench.chaos.fixes import server

CHECKPOINT_S = 20
LOST_BYTES = 4096


def _kill(*_: Any) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def killed_before_a_snapshot_is_installed(patch: Patches) -> None:
    patch.set(MemberSnapshots, "install", _kill)


def killed_before_a_copy_is_finished(patch: Patches) -> None:
    patch.set(PackedFile, "finish", _kill)


def torn_by_the_write_that_outgrows_a_segment(patch: Patches) -> None:
    @patch.around(Wal, "append")
    def append(original: Any, wal: Any, batches: Any) -> Any:
        earlier_tail = wal._tail
        appended = original(wal, batches)
        if wal._tail is not earlier_tail:
            with open(wal._tail.path, "r+b", buffering=0) as segment:
                segment.seek(wal._tail.offset - LOST_BYTES)
                segment.write(bytes(LOST_BYTES))
            _kill()
        return appended


def with_frequent_checkpoints(patch: Patches) -> None:
    @patch.around(Lessor, "__init__")
    def initialise(original: Any, *arguments: Any, **options: Any) -> None:
        original(*arguments, **options | {"checkpoint_interval_s": CHECKPOINT_S})


if __name__ == "__main__":
    globals()[sys.argv[1]](Patches())
    sys.exit(server.main(sys.argv[2:]))
