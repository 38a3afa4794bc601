"""Check that real clients at full speed reach no limit: `python -m tests.bench.guards`.

Each client runs each of its loads against a follower of a new cluster, without and with TLS. A run
fails if the client sees an error, if a limit's metric rises (clients hide a lost connection by
retrying), or if calls stay open after the client has gone. `floods.py` is the opposite check.

ETCD_BIN names the etcd for `etcd grpc-proxy`; etcdctl is taken from the same directory.
"""

import argparse
import asyncio
import itertools
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from kvstore.client import Rpcs
from kvstore.cluster.credentials.certs import AUTHORITY, Folder
from kvstore.cluster.processes.launch import free_ports
from kvstore.pb import rpc_pb2 as pb
from tests.bench import guard_loads
from tests.bench.guard_loads import KEY, LARGE_KEY, LARGE_VALUE, LEASE, LOADS, PASSWORD, TIMEOUT_S
from tests.bench.servers import programs
from tests.bench.tls import TlsCluster
from tests.clients.install import NODE_MODULES
from tests.harness.prometheus import increase, scrape

GUARD_METRICS = (
    "kvstore_http2_errors_total",
    "kvstore_http2_refused_requests_total",
    "kvstore_http2_unread_connections_total",
    "kvstore_reads_refused_total",
)
SETTLE_S = 30.0
FLAGS = ("--bcrypt-cost=4", "--election-timeout=5000")
"""The clients share the processors with the members; that should not cause an election."""


@dataclass(frozen=True)
class Run:
    """What a client is to do. `ca` is None without TLS."""

    address: str
    ca: Path | None
    load: str
    seconds: float
    folder: Path

    @property
    def url(self) -> str:
        return f"{'https' if self.ca else 'http'}://{self.address}"


def grpcio(run: Run) -> Counter[str]:
    return asyncio.run(guard_loads.run(run.address, run.ca, LOADS[run.load], run.seconds))


def grpc_js(run: Run) -> Counter[str]:
    load = [
        {
            "count": w.count,
            "path": w.path,
            "mode": w.mode,
            "hex": w.request.SerializeToString().hex(),
        }
        for w in LOADS[run.load]
    ]
    job = {"target": run.address, "ca": run.ca, "load": load, "seconds": run.seconds}
    job |= {"short_s": guard_loads.SHORT_S, "timeout_s": TIMEOUT_S}
    output = subprocess.check_output(
        ["node", Path(__file__).with_name("guard_loads.js")],
        input=json.dumps(job, default=str).encode(),
        env={**os.environ, "NODE_PATH": str(NODE_MODULES)},
        timeout=run.seconds + 2 * TIMEOUT_S,
    )
    return Counter(json.loads(output))


def grpc_proxy(run: Run) -> Counter[str]:
    """Drive etcd's proxy with grpcio, so that the member's client is grpc-go."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [*programs("etcd")["etcd"], "grpc-proxy", "start", f"--endpoints={run.url}"]
    command += [f"--listen-addr={address}", f"--advertise-client-url={address}"]
    env = {**os.environ, "SSL_CERT_FILE": str(run.ca or "")}  # --cacert would need --cert
    with subprocess.Popen(command, cwd=run.folder, env=env, stderr=subprocess.DEVNULL) as proxy:
        try:
            return asyncio.run(guard_loads.run(address, None, LOADS[run.load], run.seconds))
        finally:
            proxy.kill()


def etcdctl(run: Run) -> Counter[str]:
    """Mirror a key onto itself (each event causes the next put), or write with 1,000 clients."""
    key = KEY.decode()
    mirror = ["make-mirror", f"--prefix={key}", f"--dest-prefix={key}", run.url]
    words = {
        "serial": [*mirror, f"--dest-cacert={run.ca or ''}"],
        "parallel": ["check", "perf", "--load=xl"],
    }[run.load]
    program = Path(programs("etcd")["etcd"][0]).with_name("etcdctl")
    command = [str(program), f"--endpoints={run.url}", *words]
    if run.ca:
        command.append(f"--cacert={run.ca}")
    try:
        log = subprocess.run(command, capture_output=True, timeout=run.seconds, check=False).stderr
    except subprocess.TimeoutExpired as stopped:
        log = stopped.stderr or b""
    lines = log.decode().splitlines()
    return Counter(line.rpartition("desc = ")[2] for line in lines if "error" in line.lower())


CLIENTS = {"etcdctl": etcdctl, "grpc-proxy": grpc_proxy, "grpcio": grpcio, "grpc-js": grpc_js}
ETCDCTL_LOADS = ("serial", "parallel")


def prepare(rpcs: Rpcs, load: str) -> None:
    rpcs["KV/Put"](pb.PutRequest(key=KEY))
    rpcs["KV/Put"](pb.PutRequest(key=LARGE_KEY, value=LARGE_VALUE))
    rpcs["Lease/LeaseGrant"](pb.LeaseGrantRequest(ID=LEASE, TTL=86_400))
    if load == "logins":
        rpcs["Auth/UserAdd"](pb.AuthUserAddRequest(name="root", password=PASSWORD))
        rpcs["Auth/UserGrantRole"](pb.AuthUserGrantRoleRequest(user="root", role="root"))
        rpcs["Auth/AuthEnable"](pb.AuthEnableRequest())


def measure(
    client: str, load: str, seconds: float, folder: Path, *, tls: bool
) -> tuple[int, Counter[str]]:
    """Return the number of calls that reached the member, and all that went wrong."""
    with TlsCluster(3, folder, programs("kvstore")["kvstore"]) as cluster:
        cluster.flags += FLAGS
        cluster.start()
        number = cluster.followers()[0]
        prepare(Rpcs(cluster.channel(number)), load)
        plain = cluster.members[number].endpoint
        address = cluster.endpoints[number].removeprefix("https://") if tls else plain
        ca = Folder(folder / "certificates").files(AUTHORITY)[0] if tls else None
        before = scrape(plain)
        problems = CLIENTS[client](Run(address, ca, load, seconds, folder))
        give_up_at = time.monotonic() + SETTLE_S
        while True:
            after = scrape(plain)
            left = after.sum("grpc_server_started_total") - after.sum("grpc_server_handled_total")
            left += after.sum("etcd_debugging_mvcc_watcher_total")
            if not left or time.monotonic() > give_up_at:
                break
            time.sleep(0.2)
    calls = int(increase(before, after, "grpc_server_started_total"))
    problems.update({name: int(after.sum(name)) for name in GUARD_METRICS})
    problems.update({"calls and watchers left open": int(left), "no call arrived": int(not calls)})
    return calls, +problems


def main(arguments: Sequence[str] | None = None) -> int:
    """Print one row for each run. Return 1 if any had a problem."""
    parser = argparse.ArgumentParser(prog="guards", description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=float, default=60.0, help="of each run, %(default)s")
    for name, choices in (("clients", CLIENTS), ("loads", LOADS), ("ports", ("plain", "tls"))):
        parser.add_argument(f"--{name}", nargs="+", choices=choices, default=list(choices))
    options = parser.parse_args(arguments)
    failed = False
    print("| Load | Client | Port | Calls | Problems |\n|:--|:--|:--|--:|:--|")
    for load, client, port in itertools.product(options.loads, options.clients, options.ports):
        if client == "etcdctl" and load not in ETCDCTL_LOADS:
            continue
        with tempfile.TemporaryDirectory(prefix="guards-") as folder:
            calls, problems = measure(
                client, load, options.seconds, Path(folder), tls=port == "tls"
            )
        failed |= bool(problems)
        listed = "; ".join(f"{text} ({count})" for text, count in problems.most_common(5))
        print(f"| {load} | {client} | {port} | {calls:,} | {listed or 'none'} |", flush=True)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
