"""How episodes read the answers of the JSON gateway."""

import subprocess
import sys

READ_BACK = """
import sys
from pathlib import Path

from jepsen.episodes.transport import Route, send
from kvstore.pb.rpc_pb2 import PutRequest, RangeRequest
from kvstore.testing import Cluster

with Cluster(1, Path(sys.argv[1])) as cluster:
    cluster.start()
    route = Route(cluster, 0, as_json=True)
    send(route, "KV/Put", PutRequest(key=b"k", value=bytes(range(256))))
    print(send(route, "KV/Range", RangeRequest(key=b"k")).kvs[0].value.hex())
"""


def test_every_byte_is_read_from_base64_without_a_warning(tmp_path):
    """It needs a process of its own, because pytest replaces the filters of warnings."""
    command = [sys.executable, "-c", READ_BACK, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True)
    assert (done.stderr, done.stdout.strip()) == ("", bytes(range(256)).hex())
