"""Start a member that reaches a situation which a test could only hit by luck, or after minutes.

python -m tests.mutants.planted.variants VARIANT NAME <flags>
"""

import os
import signal
import sys
from threading import Event
from typing import Any

from kvstore.server.lease.lessor import Lessor
from kvstore.server.main.snapshots import MemberSnapshots
from kvstore.server.storage.backend.contract import LEASES
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.backend.pack import PackedFile
from kvstore.server.storage.wal.log import Wal
from tests.mutants.patches import Patches
from tests.mutants.planted import server

CHECKPOINT_S = 20
LOST_BYTES = 4096
HOLDING = "holding the commit of a lease"
HOLD_S = 60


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


def committing_a_lease_until_it_is_revoked(patch: Patches) -> None:
    revoked = Event()

    @patch.around(LmdbBackend, "_write")
    def write(original: Any, backend: LmdbBackend, frozen: Any) -> None:
        if frozen[LEASES]:
            os.write(2, f"{HOLDING}\n".encode())
            revoked.wait(HOLD_S)
        original(backend, frozen)

    @patch.around(Lessor, "revoke")
    def revoke(original: Any, lessor: Lessor, lease_id: int) -> Any:
        keys = original(lessor, lease_id)
        revoked.set()
        return keys


if __name__ == "__main__":
    globals()[sys.argv[1]](Patches())
    sys.exit(server.main(sys.argv[2:]))
