"""One Patroni node with its PostgreSQL, until SIGTERM. Run two copies.

Python must be able to import Patroni. PostgreSQL's programs are Debian's, or those in PG_BINDIR.
"""

import contextlib
import json
import os
import pwd
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from kvstore.cluster.processes.launch import free_ports

STOP_S = 3
"""Time for a clean stop. It leaves time to remove the data before chaos sends SIGKILL."""


def postgres_programs() -> str | None:
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    return os.environ.get("PG_BINDIR") or (str(found[-1].parent) if found else None)


def settings(home: str) -> dict[str, object]:
    api, database = (f"127.0.0.1:{port}" for port in free_ports(2))
    return {
        "scope": "shop",
        "name": f"copy-{os.environ['KVSTORE_COPY']}",
        "restapi": {"listen": api, "connect_address": api},
        "etcd3": {"hosts": os.environ["ETCDCTL_ENDPOINTS"].split(",")},
        "bootstrap": {
            "dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 5},  # the least TTL it allows
            "initdb": [{"encoding": "UTF8"}, {"auth": "trust"}, "no-sync"],
        },
        "postgresql": {
            "listen": database,
            "connect_address": database,
            "data_dir": f"{home}/data",
            "bin_dir": postgres_programs(),
            "authentication": {
                "superuser": {"username": "postgres"},
                "replication": {"username": "replicator"},
            },
            "parameters": {
                "unix_socket_directories": home,
                "shared_buffers": "16MB",
                "fsync": "off",
            },
        },
    }


def main() -> int:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with tempfile.TemporaryDirectory(prefix="patroni-", ignore_cleanup_errors=True) as home:
        Path(home, "patroni.yml").write_text(json.dumps(settings(home)))  # JSON is YAML
        command = [sys.executable, "-m", "patroni", "patroni.yml"]
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
            user = pwd.getpwnam("nobody")
            os.chown(home, user.pw_uid, user.pw_gid)
            identity = [f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
            # Python and Patroni may be in root's home.
            reading = ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
            command = ["setpriv", *identity, *reading, *command]
        patroni = subprocess.Popen(command, cwd=home, env=os.environ | {"HOME": home})
        try:
            return patroni.wait()
        finally:
            patroni.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                patroni.wait(STOP_S)


if __name__ == "__main__":
    sys.exit(main())
