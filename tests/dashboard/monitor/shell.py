"""Runs the commands that the dashboard and ``kvstore status`` show, as a user would paste them."""

import os
import subprocess
import sys
from pathlib import Path

WAIT_S = 60
HOSTILE = [
    b"<img src=x onerror=alert(1)><script>alert(2)</script>",
    b'it\'s "quoted" $(touch pwned) `touch pwned` \\x41 !x',
    b"two\nlines\r\n\nEND\n",
    b"\xff\xfe\xc3 not utf-8 \xed\xa0\x80",
    b"nul\0inside",
    b"--prefix",
    "é 名前 🙂 \u202eevil \x1b[31m %41 & #".encode(),
]


def environment():
    inherited = {name: value for name, value in os.environ.items() if "ETCD" not in name}
    folders = [Path(sys.executable).parent, os.environ["PATH"]]
    patient = {"ETCDCTL_COMMAND_TIMEOUT": f"{WAIT_S}s"}
    return inherited | patient | {"PATH": os.pathsep.join(map(str, folders))}


def paste(script, directory):
    """Return the output of a script, which must succeed and create no file called pwned."""
    done = subprocess.run(
        ["bash", "-c", script],
        cwd=directory,
        env=environment(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=WAIT_S,
        check=False,
    )
    assert done.returncode == 0, (script, done.stdout, done.stderr)
    assert not (directory / "pwned").exists()
    return done.stdout
