"""Release 0.1.0, set up to reach rare states quickly: ``python first_release.py server FLAGS...``

It has small log segments and frequent lease checkpoints. It dies when it has logged a received
snapshot and is about to install it.
"""

import os
import signal
import sys

from kvstore.server.process import Server
from kvstore.storage.wal import Wal

from kvstore.cli.main import main

if __name__ == "__main__":
    for method in (Wal.create, Wal.open):
        method.__kwdefaults__["segment_bytes"] = 32 << 10
    Server.checkpoint_interval_s = 0.5
    Server.install = lambda self, meta: os.kill(os.getpid(), signal.SIGKILL)
    sys.exit(main())
