"""Node's HTTP/2, which is built on neither grpcio nor Go, gets an answer at every window's edge."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.cluster.processes.launch import PROGRAM
from kvstore.server.http2.sending import NARROW_WINDOW, STREAM_WINDOW
from tests.harness.cluster import OURS_ONLY, Cluster

pytestmark = [OURS_ONLY, pytest.mark.skipif(not shutil.which("node"), reason="needs node")]

ALWAYS_CROWDED = """
import sys
from kvstore.__main__ import main
from kvstore.server.http2 import upload_memory

upload_memory.CROWDED_BYTES = -1
sys.exit(main())
"""
CROWDED = (sys.executable, "-c", ALWAYS_CROWDED, "server")
"""A member whose windows are as they are during another client's bulk load."""


@pytest.mark.parametrize(
    ("program", "window"), [(PROGRAM, STREAM_WINDOW), (CROWDED, NARROW_WINDOW)]
)
def test_puts_of_the_sizes_around_the_windows_are_answered(tmp_path, program, window):
    with Cluster(1, tmp_path, program) as one:
        one.start()
        command = ("node", Path(__file__).with_name("windows.js"), one.client_urls[0])
        found = json.loads(subprocess.check_output(command, timeout=120))
    assert found == {"window": window, "unanswered": []}
