"""A real ``kvstore local`` with added members, and its clients' record of acknowledged writes."""

import contextlib
import itertools
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

from kvstore.client import Client, ClientError
from kvstore.cluster.credentials.certs import Folder
from kvstore.cluster.credentials.rpc_errors import retry
from kvstore.cluster.processes.launch import MemberEnded, free_ports
from kvstore.system.ports import has_listener
from kvstore.testing import Cluster, wait_until
from tests.cli.local_process import ROOT
from tests.cli.terminal import KVSTORE, clean_environment
from tests.harness.ports import free_base_port

WAIT_S = 300
PASSWORD = "se:cret"
FLAGS = ("--unsafe-no-fsync", "--bcrypt-cost=4")  # without syncs, logs are small enough to copy


class Command:
    """A process of ``kvstore``, whose output goes to a file."""

    def __init__(self, out, words, variables=(), **streams):
        self.out = out
        environment = clean_environment({"PYTHONPATH": str(ROOT), **dict(variables)})
        with out.open("w") as file:
            streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file, **streams}
            self.process = subprocess.Popen(
                [*KVSTORE, *words], cwd=out.parent, env=environment, **streams
            )

    @property
    def text(self):
        return self.out.read_text()

    @property
    def runs(self):
        return self.process.poll() is None

    def prints(self, pattern):
        """Wait for a pattern; return False if the process ends without printing it."""
        wait_until(lambda: not self.runs or re.search(pattern, self.text), WAIT_S, pattern)
        return bool(re.search(pattern, self.text))

    def end(self, number=signal.SIGTERM):
        self.process.send_signal(number)
        return self.process.wait(WAIT_S)


class Machine:
    def __init__(self, cwd: Path, size=3, *options):
        self.cwd, self.data, base = cwd, cwd / "d", free_base_port(size)
        self.own = {f"infra{i + 1}": base + 10 * i for i in range(size)}
        self.ports = dict(self.own)
        self.options = ["--no-ui", "--data-dir=d", f"--size={size}", f"--base-port={base}"]
        self.options += [f"--flags={' '.join(FLAGS)}", *options]
        self.folder = Folder(self.data / "certs") if "--tls" in options else None
        self.scheme = "https" if self.folder else "http"
        self.login, self.acknowledged = {}, set()
        self.local, self.commands = None, []
        self.added, self._words = {}, {}
        self._numbers = itertools.count()

    def close(self):
        for command in self.commands:
            command.end(signal.SIGTERM if command is self.local else signal.SIGKILL)
            if "server" not in command.process.args:
                text = re.sub(r"(?s)Try it in.*?Ctrl-C", "Ctrl-C", command.text)
                print("$", *command.process.args[2:], f"\n{text}")

    def run(self, *words, **more):
        self.commands.append(Command(self.cwd / f"out{len(self.commands)}", words, **more))
        return self.commands[-1]

    def launch(self, *words, **more):
        self.local = self.run("local", *self.options, *words, **more)
        return self.local

    def start(self):
        assert self.launch().prints("Ctrl-C stops")

    def fault(self, *words, code=0):
        command = self.run("fault", "--data-dir=d", *words)
        assert command.process.wait(WAIT_S) == code
        return command.text

    def begin_repair(self, *words, agrees=True, **more):
        words = (*words, "--yes") if agrees else words
        if self.local.runs:
            return self.run("fault", "--data-dir=d", "repair", *words, **more)
        return self.launch("--repair", *words, **more)

    def repair(self, *words, **more):
        """Run a repair to its end, and return what it has printed."""
        command = self.begin_repair(*words, **more)
        command.prints("Ctrl-C stops")
        assert command.runs or (command.process.returncode == 0) == ("All members" in command.text)
        return command.text

    def pids(self):
        found = re.findall(
            r"(?m)^(infra\d) (?:.* (\d+) +\w+$|runs again \(pid (\d+))", self.local.text
        )
        return {name: int(first or later) for name, first, later in found}

    def copy(self, name):
        """Copy the members' directories while they run, as a disk's snapshot would."""
        for pid in self.pids().values():
            os.kill(pid, signal.SIGSTOP)
        for path in self.data.glob("*.etcd"):
            shutil.copytree(path, self.cwd / name / path.name)
        for pid in self.pids().values():
            os.kill(pid, signal.SIGCONT)

    def remove(self, *names):
        for name in names:
            shutil.rmtree(self.data / f"{name}.etcd")

    # Clients.

    def client(self, *names, timeout_s=60):
        urls = [f"{self.scheme}://127.0.0.1:{self.ports[name]}" for name in names or self.own]
        tls = self.folder.of_user("root") if self.folder else None
        return Client(urls, tls=tls, timeout_s=timeout_s, dial_timeout_s=timeout_s, **self.login)

    def try_write(self, *names, timeout_s=2):
        key = f"key{next(self._numbers)}"
        with contextlib.suppress(ClientError), self.client(*names, timeout_s=timeout_s) as client:
            client.put(key, "a value to look for")
            self.acknowledged.add(key)
            return key
        return None

    def write(self, *names):
        return wait_until(lambda: self.try_write(*names), WAIT_S, "a write succeeds")

    def stored_keys(self):
        """Return the keys, which must be the same on all local members."""
        found = []
        for name in self.own:
            with self.client(name) as client:
                found.append(_keys(client))
        assert all(keys == found[0] for keys in found)
        return found[0]

    def members(self):
        with self.client() as client:
            return {each.name or f"{each.ID:x}": each for each in client.members()}

    def save_snapshot(self):
        with self.client("infra1") as client:
            (self.cwd / "saved").write_bytes(b"".join(part.blob for part in client.snapshot()))

    def enable_authentication(self):
        with self.client() as client:
            client.add_user("root", PASSWORD)
            client.grant_role("root", "root")
            client.enable_auth()
        self.login = {"user": "root", "password": PASSWORD}

    def keys_in(self, data_dir):
        """Return the keys that an operator could get from a directory, with or without its log."""
        for left_out in (["identity"], ["identity", "wal"]):
            scratch = self.cwd / f"forced{next(self._numbers)}"
            with Cluster(1, scratch, links=False, flags=[*FLAGS, "--force-new-cluster"]) as alone:
                ignore = shutil.ignore_patterns(*left_out)
                shutil.copytree(data_dir, alone.members[0].data_dir, ignore=ignore)
                with contextlib.suppress(MemberEnded):
                    alone.start()
                    return _keys(alone.client(**self.login))
        return set()

    # Added members.

    def add(self, name, *, learner=False, starts=True):
        port, peer_port = free_ports(2)
        client_url, peer_url = (f"{self.scheme}://127.0.0.1:{each}" for each in (port, peer_port))
        words = ["server", f"--name={name}", *FLAGS]
        words += [f"--{use}-client-urls={client_url}" for use in ("listen", "advertise")]
        words += [f"--{use}-peer-urls={peer_url}" for use in ("listen", "initial-advertise")]
        words += self.folder.server_flags() if self.folder else []
        with self.client() as client:
            listed = client.members()
            retry(lambda: client.add_member([peer_url], learner=learner), WAIT_S, "it is added")
            if not starts:
                return
        peers = {each.peerURLs[0]: each.name for each in listed} | {peer_url: name}
        words.append(f"--initial-cluster={','.join(f'{n}={url}' for url, n in peers.items())}")
        self._words[name], self.ports[name] = [*words, "--initial-cluster-state=existing"], port
        self.start_added(name)
        assert self.added[name].prints("ready to serve client requests")

    def start_added(self, name):
        self.added[name] = added = self.run(*self._words[name])
        listens = lambda: not added.runs or has_listener("127.0.0.1", self.ports[name])  # noqa: E731
        wait_until(listens, WAIT_S, f"{name} listens")


def _keys(client):
    return {kv.key.decode() for kv in client.get("", prefix=True).kvs}
