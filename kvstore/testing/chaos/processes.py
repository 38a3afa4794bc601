"""The processes of a trial: the program's copies, and shell commands such as --load."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.kubernetes.control_plane import ControlPlane
from kvstore.cluster.proxies.links.owners import Address
from kvstore.cluster.proxies.rpcs.proxy import PROGRAM
from kvstore.cluster.recording.run import Process, Role
from kvstore.system import process_table, procfs
from kvstore.testing.chaos.copies import Copy
from kvstore.testing.chaos.outcome import Outcome
from kvstore.testing.chaos.plan import Plan

CHECK: Final = "check"
_READ_ATTEMPTS: Final = 3
"""How many times the kernel's TCP table is read, since a read can miss a line while it changes."""


class Processes:
    """Creates a trial's processes, and adds them to its outcome."""

    def __init__(
        self,
        plan: Plan,
        cluster: Cluster,
        plane: ControlPlane | None,
        outcome: Outcome,
        now: Callable[[], int],
    ) -> None:
        assert cluster.calls is not None
        self._plan = plan
        self._cluster = cluster
        self._plane = plane
        self._now = now
        self._outcome = outcome
        self._own_endpoints = cache(cluster.calls.endpoints)
        self.roles: dict[str, Role] = {}
        self.copies = [
            self._add(name, Role.PROGRAM, plan.command, number, name)
            for number, name in enumerate(plan.names, 1)
        ]

    def shell(
        self, name: str, text: str, role: Role = Role.LOAD, *, number: int = 0, ports_of: str = ""
    ) -> Copy:
        """Create a shell command's process. It gets its own proxy ports, or those of `ports_of`."""
        return self._add(name, role, ["/bin/sh", "-c", text], number, ports_of or name)

    def _add(self, name: str, role: Role, words: Sequence[str], number: int, caller: str) -> Copy:
        env = {}
        if (plane := self._plane) and role is Role.PROGRAM:
            env = plane.environment_of(name)
        elif plane:
            env = plane.environment | {"KUBECONFIG": str(plane.direct_kubeconfig)}
        # Separate ports identify each caller. A single program gets the advertised ports.
        endpoints = self._cluster.endpoints if caller == PROGRAM else self._own_endpoints(caller)
        command, environment = self._plan.connect(self._cluster, endpoints, words, number, env)
        log = self._plan.directory / f"{name.replace(' ', '-')}.log"
        copy = Copy(name, command, environment, log, self._now)
        self.roles[name] = role
        self._outcome.processes.append(copy)
        return copy

    def owner(self, client: Address, port: Address) -> str:
        """Return the name of the process that has dialed a port, or "". Any thread may call it."""
        sockets = (each for _ in range(_READ_ATTEMPTS) for each in procfs.tcp_sockets(client[1]))
        if sock := next((s for s in sockets if (s.local, s.remote) == (client, port)), None):
            for copy in [copy for copy in self._outcome.processes if copy.pid]:
                if any(procfs.holds(pid, sock) for pid in process_table.descendants(copy.pid)):
                    return copy.name
        return ""

    def recorded(self, passed_at: float) -> Iterator[Process]:
        """Yield each process without calls and output. No exit after `passed_at` is a failure."""
        for copy in self._outcome.processes:
            role = self.roles[copy.name]
            exits = [replace(e, failed=e.failed and e.time < passed_at) for e in copy.exits]
            if role is Role.CHECK:  # only its last try counts
                failed = self._outcome.culprit is copy
                exits = [replace(end, failed=failed and end is exits[-1]) for end in exits]
            elif role is Role.LOAD:  # its failure says nothing about the program
                exits = [replace(end, failed=False) for end in exits]
            yield Process(copy.name, exits=exits, role=role)
