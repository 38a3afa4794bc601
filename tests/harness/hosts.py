"""Members with command lines of their own, for tests of what operators type, rightly or wrongly."""

import shutil
import signal
import subprocess
import sys
import urllib.request
from contextlib import ExitStack
from pathlib import Path

from kvstore.client import Client, ClientError
from kvstore.cluster.processes.launch import PROGRAM, Member, Place, free_ports, wait_until
from kvstore.server.peer.handshake import CLUSTER_INCARNATION_HEADER
from tests.harness.etcdctl import run_etcdctl

WAIT_S = 120
READY = "ready to serve client requests"
VOTES = "has joined the cluster, and votes"


class Host:
    """A machine with one member. `flags` are its usual ones; those given to `start` come last."""

    def __init__(self, name: str, directory: Path, stack: ExitStack) -> None:
        client, peer = free_ports(2)
        place = Place("127.0.0.1", client, peer, peer, client)
        self.member = Member(name, place, directory / f"{peer}.etcd", directory / f"{peer}.log")
        self.name, self.data_dir, self.peer_url = name, self.member.data_dir, self.member.peer_url
        self.endpoint = self.member.endpoint
        self.flags: list[str] = []
        self.client = stack.enter_context(Client(self.endpoint, timeout_s=WAIT_S))
        stack.callback(self.kill)

    def start(self, *flags: str) -> Host:
        """Start the process with a new log, and return at once."""
        self.member.log_path.unlink(missing_ok=True)
        own = {
            "name": self.name,
            "data-dir": self.data_dir,
            "listen-client-urls": f"http://{self.endpoint}",
            "advertise-client-urls": f"http://{self.endpoint}",
            "listen-peer-urls": self.peer_url,
            "initial-advertise-peer-urls": self.peer_url,
        }
        words = [f"--{name}={value}" for name, value in own.items()]
        self.member.start([*(self.member.program or PROGRAM), *words, *self.flags, *flags])
        return self

    def join(self, other: Host, *flags: str) -> Host:
        """Start with ``--join``, which stays among its flags."""
        self.flags.append(f"--join={other.endpoint}")
        return self.start(*flags)

    def kill(self) -> None:
        self.member.kill()

    def stop(self) -> None:
        self.member.signal(signal.SIGTERM)
        assert self.member.wait_exit(WAIT_S) == 0

    def unmount(self) -> None:
        """Kill the member, and hide its data until `mount`."""
        self.kill()
        self.data_dir.rename(self.data_dir.with_suffix(".disk"))

    def mount(self) -> None:
        self.wipe()
        self.data_dir.with_suffix(".disk").rename(self.data_dir)

    def wipe(self) -> None:
        self.kill()
        shutil.rmtree(self.data_dir, ignore_errors=True)

    def log(self) -> str:
        path = self.member.log_path
        return path.read_text() if path.exists() else ""

    def logs(self, text: str) -> Host:
        """Wait until the present process has logged a text."""
        wait_until(lambda: text in self.log() or not self.member.running, WAIT_S, text)
        assert text in self.log(), self.log()
        return self

    def serves(self) -> Host:
        return self.logs(READY).answers()

    def answers(self) -> Host:
        """Wait until the member answers a linearizable read."""

        def reads() -> bool:
            try:
                return self.client.get("health") is not None
            except ClientError:
                return False

        wait_until(reads, WAIT_S, f"{self.name} serves")
        return self

    def outlasts(self, *newcomers: Host) -> Host:
        """Serve as an empty cluster of one beside others that list this member, and start again."""
        self.flags = [f"--initial-cluster={self.name}={self.peer_url}"]
        self.start().serves()
        for host in newcomers:
            host.start()
        self.logs("cluster ID mismatch")
        for host in newcomers[1:]:  # several have a quorum
            host.answers()
        self.stop()  # a refusal would change the exit code
        return self.start().logs("cluster ID mismatch").serves()

    def refusal(self) -> str:
        """Wait until the process has failed, and return its last line."""
        assert self.member.wait_exit(WAIT_S) == 1, self.log()
        return self.log().splitlines()[-1]

    def peer_header(self, name: str) -> str:
        """Return a header of ``/members`` on the peer port."""
        with urllib.request.urlopen(f"{self.peer_url}/members", timeout=WAIT_S) as response:
            return str(response.headers[name] or "")

    def history(self) -> int:
        return int(self.peer_header(CLUSTER_INCARNATION_HEADER) or "0", 16)

    def listed(self) -> dict[str, bool]:
        """Return the first peer URL of each member, and whether that member is a learner."""
        return {member.peerURLs[0]: member.isLearner for member in self.client.members()}

    def id_of(self, other: Host) -> int:
        return next(m.ID for m in self.client.members() if m.name == other.name)

    def status(self) -> tuple[int, str]:
        """Return the exit code of ``kvstore status``, and its output on one line."""
        command = [sys.executable, "-m", "kvstore", "status", f"--endpoints={self.endpoint}"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
        return done.returncode, " ".join(done.stdout.split())

    def reports(self, *texts: str) -> str:
        """Wait until ``kvstore status`` fails with all these texts, and return its output."""

        def output() -> str | None:
            code, printed = self.status()
            return printed if code == 1 and all(text in printed for text in texts) else None

        return wait_until(output, WAIT_S, f"status reports {texts}")

    def etcdctl(self, *words: str) -> str:
        """Return all that etcdctl prints."""
        done = run_etcdctl(words, [self.endpoint], None, WAIT_S)
        return done.stdout + done.stderr


class Hosts(ExitStack):
    """All hosts of a test. Leaving the context kills their members."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory

    def new(self, name: str) -> Host:
        return Host(name, self.directory, self)

    def founders(self, size: int, *flags: str) -> list[Host]:
        """Return hosts whose flags describe one cluster. None is started."""
        hosts = [self.new(f"m{number}") for number in range(1, size + 1)]
        initial = ",".join(f"{host.name}={host.peer_url}" for host in hosts)
        for host in hosts:
            host.flags = [f"--initial-cluster={initial}", *flags]
        return hosts

    def cluster(self, size: int, *flags: str) -> list[Host]:
        """Return the hosts of a new cluster, once all serve."""
        return start_all(*self.founders(size, *flags))


def start_all(*hosts: Host) -> list[Host]:
    for host in hosts:
        host.start()
    return [host.serves() for host in hosts]


def add_voter(hosts: Hosts, name: str, members: list[Host]) -> Host:
    """Run ``member add``, and return a host with the flags that it prints."""
    new = hosts.new(name)

    def added():
        try:
            return members[0].client.add_member(new.peer_url)
        except ClientError:  # the others count as healthy only after some seconds
            return None

    wait_until(added, WAIT_S, "it is added", poll_s=0.2)
    initial = ",".join(f"{host.name}={host.peer_url}" for host in (*members, new))
    new.flags = [f"--initial-cluster={initial}", "--initial-cluster-state=existing"]
    return new


def unused_url() -> str:
    return f"http://127.0.0.1:{free_ports(1)[0]}"
