"""kube-apiserver, the controller manager and scheduler if they are installed, and the nodes."""

import contextlib
import os
import re
import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, Self

from kvstore.client import Tls
from kvstore.cluster.cluster import Cluster, restore
from kvstore.cluster.faults.injection import Injection
from kvstore.cluster.faults.restoring import default_bump
from kvstore.cluster.kubernetes import egress, manifests
from kvstore.cluster.kubernetes import nodes as simulated
from kvstore.cluster.kubernetes.api import HOST, Api, ApiError
from kvstore.cluster.kubernetes.components import LOG_TAIL_LINES, Component
from kvstore.cluster.kubernetes.credentials import Credentials
from kvstore.cluster.kubernetes.faults import Copy, RequestFaults, Requests
from kvstore.cluster.kubernetes.programs import (
    APISERVER,
    CONTROLLER_MANAGER,
    KUBECTL,
    SCHEDULER,
    ControlPlaneError,
    find,
    require,
)
from kvstore.cluster.kubernetes.proxy.ports import RequestProxy
from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import NotInTime, free_ports, never, run_within, wait_until
from kvstore.cluster.proxies.rpcs.proxy import PROGRAM
from kvstore.cluster.recording.sentences import describe
from kvstore.system.ports import require_free

NODES: Final = "nodes"
DIRECT_VARIABLE: Final = "KVSTORE_DIRECT_KUBECONFIG"
START_S: Final = 180.0
KUBECTL_S: Final = 120.0
_POLL_S: Final = 0.3
"""The readiness poll interval. It is long, as each TLS handshake slows kube-apiserver's start."""


def store_flags(endpoints: Sequence[str], tls: Tls | None) -> list[str]:
    """Return the flags with which kube-apiserver reaches a cluster."""
    urls = ",".join(f"{'https' if tls else 'http'}://{endpoint}" for endpoint in endpoints)
    files = {"cafile": tls.cacert, "certfile": tls.cert, "keyfile": tls.key} if tls else {}
    return [f"--etcd-servers={urls}", *(f"--etcd-{k}={path}" for k, path in files.items() if path)]


class ControlPlane:
    """A Kubernetes control plane on 127.0.0.1. Leaving its ``with`` block kills its processes.

    A *copy* is one process of the program under test. To select a copy, pass a method's `copy`
    argument either the result of `start_copy`, or a name that you gave to `environment_of`. All
    clients that connect with the file in the `kubeconfig` attribute count as a single copy, which
    you select with ``copy="program"``.

    The fault methods return an `Injection`, and raise ValueError for an invalid argument. All of
    them except `rollback` need ``request_faults=True``, and raise FaultUnavailable without it.

    Attributes:
        etcd: the cluster that stores the Kubernetes objects. `etcd.faults` also lists the faults
            injected into the control plane, and `etcd.heal` also ends them.
        url: the URL of kube-apiserver. With ``request_faults=True``, it is the URL of a proxy that
            stands in front of kube-apiserver and injects the faults.
        kubeconfig: the path of a kubeconfig file for `url`, with administrator rights.
        direct_kubeconfig: the path of a kubeconfig file that bypasses the proxy and its faults.
        environment: the environment variables that point kubectl and client libraries to `url`.
    """

    def __init__(
        self,
        etcd: Cluster,
        *,
        flags: Sequence[str] = (),
        controllers: bool = True,
        nodes: int = 0,
        request_faults: bool = False,
        _store: Sequence[str] | None = None,
        _users: Sequence[str] = (),
    ) -> None:
        """The constructor writes configuration files into `etcd.directory`. Call `start` next.

        Args:
            flags: extra flags for kube-apiserver. By default, kube-apiserver can open connections
                only to this machine, for example to call a webhook. To lift that limit, pass
                `--egress-selector-config-file=`. The file name after the equals sign is optional.
            controllers: run the controller manager and the scheduler, if they are installed.
            nodes: the number of simulated nodes. Their pods become ready, but no container runs.
            request_faults: put a proxy in front of kube-apiserver. The fault methods need this
                proxy.

        Raises:
            ControlPlaneError: kube-apiserver is not installed, or `etcd` requires a password.
            ValueError: `nodes` is out of range.
        """
        apiserver = require(APISERVER)
        if type(nodes) is not int or not 0 <= nodes <= simulated.MAX_NODES:
            raise ValueError(f"nodes: {nodes!r} is not in 0..{simulated.MAX_NODES}")
        if etcd.root_password and _store is None:
            raise ControlPlaneError(f"{APISERVER} has no password for a cluster with users")
        self.etcd = etcd
        self._nodes = nodes
        self._registered = self._closed = False
        self._directory = directory = etcd.directory.absolute() / "kubernetes"
        self.credentials = credentials = Credentials(directory, _users)
        self._port = _port(directory / "port", etcd)
        self.api = Api(self._port, credentials.authority, credentials.token)
        self.url = f"https://{HOST}:{self._port}"
        self.direct_kubeconfig = directory / "direct-kubeconfig"
        credentials.write_kubeconfig(self.direct_kubeconfig, self.url)
        self.copies: dict[str, Component] = {}
        self.proxy: RequestProxy | None = None
        self.kubeconfig = directory.with_name("kubeconfig")
        # Without KUBECACHEDIR, kubectl would write into ~/.kube.
        self.environment = {
            "KUBECONFIG": str(self.kubeconfig),
            "KUBECACHEDIR": str(directory / "cache"),
        }
        if request_faults:
            files = credentials.authority, credentials.serving
            thread = etcd.calls.thread if etcd.calls else None
            self.proxy = RequestProxy((HOST, self._port), *files, thread)
            self.url = f"https://{HOST}:{self.proxy.port(PROGRAM)}"
            self.environment[DIRECT_VARIABLE] = str(self.direct_kubeconfig)
        self.request_faults = RequestFaults(self.proxy, self.api, self.copies, etcd.injections)
        credentials.write_kubeconfig(self.kubeconfig, self.url)
        paths = {name: find(name) for name in (CONTROLLER_MANAGER, SCHEDULER) if controllers}
        commands = {name: [path, *self._flags(name)] for name, path in paths.items() if path}
        self._has_accounts = CONTROLLER_MANAGER in commands
        store = store_flags(etcd.endpoints, etcd.tls) if _store is None else _store
        self._egress_proxy: egress.EgressProxy | None = None
        proxies: Mapping[str, str] = {}
        if not egress.is_overridden(flags):
            self._egress_proxy = egress.EgressProxy(directory / "egress.json", credentials)
            flags = [*self._egress_proxy.flags, *flags]
            proxies = egress.NO_PROXY
        command = [apiserver, *store, *self._flags(APISERVER), *flags]
        self.components = {APISERVER: self._component(APISERVER, command, proxies)}
        for name, words in commands.items():
            self.components[name] = self._component(name, words, egress.DEAD_PROXY)
        if nodes:
            program = [sys.executable, "-P", "-m", simulated.__name__]
            program += map(str, (self._port, credentials.authority, nodes))
            variables = {"PYTHONPATH": os.pathsep.join(sys.path)}
            variables[simulated.TOKEN_VARIABLE] = credentials.token
            self.components[NODES] = self._component(NODES, program, variables)
        effects = {CONTROLLER_MANAGER: "a Deployment gets no pods at all"}
        effects |= {SCHEDULER: "a pod needs a nodeName"} if nodes else {}
        # For the user: one sentence on the effect of each component that is missing.
        self.lacking = [f"Without {k}, {what}." for k, what in effects.items() if k not in commands]

    def _component(
        self,
        name: str,
        command: Sequence[str],
        variables: Mapping[str, str],
        *,
        under_test: bool = False,
    ) -> Component:
        log = self._directory.with_name(f"{name.replace(' ', '-')}.log")
        return Component(name, command, log, variables, _under_test=under_test)

    def _flags(self, name: str) -> list[str]:
        if name == APISERVER:
            return [
                f"--bind-address={HOST}",
                f"--advertise-address={HOST}",
                f"--secure-port={self._port}",
                *self.credentials.apiserver_flags(),
                "--service-cluster-ip-range=10.96.0.0/16",
                "--endpoint-reconciler-type=none",  # no pod could reach a loopback address
                "--allow-privileged",
                # Without the controller manager, nothing creates pods' service accounts.
                *([] if self._has_accounts else ["--disable-admission-plugins=ServiceAccount"]),
            ]
        # With leader election, these programs would end whenever a fault outlasts their lease.
        flags = [f"--kubeconfig={self.direct_kubeconfig}", "--secure-port=0"]
        flags += ["--leader-elect=false"]
        if name == CONTROLLER_MANAGER:
            flags += [
                f"--service-account-private-key-file={self.credentials.signing_key}",
                f"--root-ca-file={self.credentials.authority}",
                f"--flex-volume-plugin-dir={self._directory / 'volumes'}",  # it creates the folder
            ]
        return flags

    def start(self) -> None:
        """Start all components that are not running, and wait until they are ready.

        Raises ControlPlaneError if a component exits, or is not ready in time.
        """
        self._start(stopped=never)

    def _start(self, stopped: Callable[[], bool]) -> None:
        apiserver, *others = self.components.values()
        self._closed = False
        if self._egress_proxy is not None:
            self._egress_proxy.open()
        apiserver.start()
        # kubectl validates objects against /openapi/v2, which is served later than /readyz.
        for path in ("/readyz", "/openapi/v2", "/api/v1/namespaces/default"):
            self._wait_for(path, [apiserver], stopped)
        if self.proxy is not None:
            self.proxy.open()
            self.proxy.refresh()
        if not self._registered:
            self._register_nodes(stopped)
        for component in others:
            if not stopped():
                component.start()
        if self._has_accounts:
            account = "/api/v1/namespaces/default/serviceaccounts/default"
            self._wait_for(account, [*others, apiserver], stopped)

    def _wait_for(self, path: str, needed: list[Component], stopped: Callable[[], bool]) -> None:
        def served() -> bool:
            for component in needed:
                if not component.running and not stopped():
                    raise ControlPlaneError(f"{component.name} has ended; {component.log_tail()}")
            return stopped() or self.api.can_get(path)

        try:
            wait_until(served, START_S, f"{APISERVER} answers {path}", _POLL_S)
        except NotInTime as error:
            raise ControlPlaneError(f"{error}; {needed[0].log_tail()}") from None

    def _register_nodes(self, stopped: Callable[[], bool]) -> None:
        apiserver = self.components[APISERVER]
        self._wait_for("/api/v1/namespaces/kube-node-lease", [apiserver], stopped)
        try:
            if not stopped():
                simulated.register(self.api, self._nodes)
                self._registered = True
        except ApiError as error:
            raise ControlPlaneError(f"the nodes cannot be registered: {error}") from None

    def apply(self, *paths: str | os.PathLike[str]) -> None:
        """Apply manifest files or folders, and wait until any CRDs among them are served.

        Raises ValueError if a file cannot be read, and ControlPlaneError if an object cannot be
        applied.
        """
        manifests.install(self.api, [each for path in paths for each in manifests.read(path)])

    def environment_of(self, name: str) -> dict[str, str]:
        """Return the environment variables for a copy that you start yourself.

        The variables are the same as in `environment`, except that KUBECONFIG leads to a proxy port
        that only this copy uses. The proxy recognizes the copy by that port, so a fault with
        ``copy=name`` hits only this copy. Raises ValueError for an invalid name. Raises
        FaultUnavailable unless `request_faults` is set.
        """
        if not re.fullmatch(r"\w[\w .-]*", name):
            raise ValueError(
                f"name: expected letters, digits, spaces, dots or dashes, not {name!r}"
            )
        port = self.request_faults.proxy.port(name)
        path = self._directory / f"kubeconfig-{port}"
        self.credentials.write_kubeconfig(path, f"https://{HOST}:{port}")
        return self.environment | {"KUBECONFIG": str(path)}

    def start_copy(self, *command: str | os.PathLike[str]) -> Component:
        """Start one copy of a program. Copies are named "copy 1", "copy 2" and so on.

        The copy's environment has the variables that `environment_of` returns, plus KVSTORE_COPY,
        which holds the copy's number. Closing the control plane kills the copy.

        Returns a `Component`, which is a handle for the copy's process. It has the attributes
        `name`, `running` and `log_path`. Its `kill()` sends SIGKILL, and its `start()` runs the
        copy again after an exit.
        """
        if not command or not all(isinstance(word, str | os.PathLike) for word in command):
            raise ValueError('expected the words of a command: start_copy("python", "main.py")')
        name = f"copy {(number := len(self.copies) + 1)}"
        variables = self.environment_of(name) | {"KVSTORE_COPY": str(number)}
        words = [os.fspath(word) for word in command]
        copy = self._component(name, words, variables | {"PYTHONUNBUFFERED": "1"}, under_test=True)
        copy.start()
        self.copies[name] = copy
        return copy

    def lose_answer(
        self,
        *,
        verb: str = "",
        resource: str = "",
        copy: Copy = "",
        count: int | None = None,
        rate: float = 1.0,
        seed: int = 0,
        error: int | str = 504,
    ) -> Injection:
        """Apply writes, but give the client an error instead of the answer.

        Args:
            verb: the verbs to hit, such as "create" or "update,patch".
            resource: the resource to hit, such as "pods", "pods/status" or "jobs.batch". A resource
                includes its subresources.
            copy: hit only this copy of the program.
            count: stop after this many requests.
            rate: the fraction of matching requests to hit, above 0 and at most 1.
            seed: the random seed that decides which requests are hit.
            error: 500, 504, "reset" (break the connection) or "hang" (do not answer).
        """
        requests = Requests(verb, resource, copy, count, rate, seed)
        return self.request_faults.lose_answer(requests, error)

    def fail(
        self,
        error: int | str,
        *,
        verb: str = "",
        resource: str = "",
        copy: Copy = "",
        count: int | None = None,
        rate: float = 1.0,
        seed: int = 0,
    ) -> Injection:
        """Reject requests with an error. The requests are not applied.

        The keyword arguments select the requests, as in `ControlPlane.lose_answer`.

        Args:
            error: 409, 429, 500, 504, "reset" or "hang". With 409, the fault hits only updates and
                patches that have a resourceVersion. With 504 or "hang", it does not hit watches.
        """
        requests = Requests(verb, resource, copy, count, rate, seed)
        return self.request_faults.fail(requests, error)

    def delay(
        self,
        delay_s: float,
        *,
        verb: str = "",
        resource: str = "",
        copy: Copy = "",
        count: int | None = None,
        rate: float = 1.0,
        seed: int = 0,
    ) -> Injection:
        """Apply requests at once, but delay their answers by `delay_s`. Watches are not delayed.

        The keyword arguments select the requests, as in `ControlPlane.lose_answer`.
        """
        requests = Requests(verb, resource, copy, count, rate, seed)
        return self.request_faults.delay(requests, delay_s)

    def silence_watch(self, *, resource: str = "", copy: Copy = "") -> Injection:
        """Hold back the events of open watches until the fault is healed, so that caches go stale.

        Raises FaultMissed if no open watch matches `resource` and `copy`.
        """
        injection, _ = self.request_faults.fall_behind("silence-watch", resource, copy)
        return injection

    def cut_watch(self, *, resource: str = "", copy: Copy = "", reset: bool = False) -> Injection:
        """End open watches. Any events that `silence_watch` is holding back are dropped.

        Raises FaultMissed if no open watch matches `resource` and `copy`.

        Args:
            reset: break the watches' connections, instead of ending the watches cleanly.
        """
        return self.request_faults.cut_watch(resource, copy, reset=reset)

    def compact_watch(self, *, resource: str = "", copy: Copy = "") -> Injection:
        """End open watches, as if their history had been compacted.

        A client that tries to resume such a watch gets status 410 (Gone), until the client lists
        the resource again.

        Raises FaultMissed if no open watch matches `resource` and `copy`.
        """
        return self.request_faults.compact_watch(resource, copy)

    def rollback(self, snapshot: Path) -> Injection:
        """Restore a snapshot that ``etcd.snapshot()`` saved. All later writes are lost.

        The method stops kube-apiserver, restores the snapshot with ``--bump-revision`` and
        ``--mark-compacted``, and starts kube-apiserver again. Raises ValueError if the snapshot
        cannot be restored.
        """
        flags = [f"--bump-revision={default_bump(snapshot)}", "--mark-compacted"]
        self.kill_apiserver()
        try:
            return restore(self.etcd, snapshot, flags)
        finally:
            if any(member.running for member in self.etcd.members):
                self.start()

    def cut_copy(self, copy: Copy = PROGRAM) -> Injection:
        """Make all requests and watches of one copy hang.

        When the fault is healed, the requests and watches continue, unless the copy has cancelled
        them.
        """
        return self.request_faults.cut_copy(copy)

    def refuse_copy(self, copy: Copy = PROGRAM) -> Injection:
        """Break the connections of one copy, and refuse new ones until the fault is healed."""
        return self.request_faults.refuse_copy(copy)

    def kill_copy(self, copy: Copy = "", *, verb: str = "", resource: str = "") -> Injection:
        """Kill a copy when it sends its next write, and drop that write. Healing restarts the copy.

        The copy must come from `start_copy`. By default, the first copy to write is killed. `verb`
        and `resource` select the write, as in `ControlPlane.lose_answer`. Writes to Leases and
        Events do not trigger the kill. The method returns at once; `Injection.wait` waits for the
        kill.
        """
        return self.request_faults.kill_copy(copy, verb, resource, lambda: not self._closed)

    def pause_copy(self, copy: Copy) -> Injection:
        """Freeze a copy with SIGSTOP until the fault is healed.

        The copy must come from `start_copy`. Raises FaultMissed if it is not running.
        """
        return self.request_faults.pause_copy(copy)

    def pause_holder(self) -> Injection:
        """Freeze the holder of a Kubernetes Lease at its next write, and hold that write back.

        The holder must be a copy from `start_copy`. Writes to Leases and Events do not trigger the
        freeze. The method returns at once; `Injection.wait` waits for the freeze. Healing delivers
        the write and resumes the copy.
        """
        return self.request_faults.pause_holder()

    def kill_apiserver(self) -> None:
        """Kill kube-apiserver. `start` restarts it on the same port."""
        self.components[APISERVER].kill()
        if self.proxy is not None:
            self.proxy.refresh()

    def kubectl(self, *arguments: str, stdin: str | None = None) -> str:
        """Run kubectl, bypassing the proxy and its faults, and return the standard output.

        Raises ControlPlaneError if kubectl fails.
        """
        direct = {"KUBECONFIG": str(self.direct_kubeconfig)} if self.proxy else {}
        environment = child_environment(self.environment | direct)
        done = run_within([require(KUBECTL), *arguments], KUBECTL_S, environment, stdin or "")
        if done.returncode:
            raise ControlPlaneError(f"kubectl {shlex.join(arguments)}: {done.stdout}{done.stderr}")
        return done.stdout

    def report(self) -> str:
        """Return the last log lines of each component and copy, and each copy's last requests."""
        programs = (*self.components.values(), *self.copies.values())
        parts = [*(self.lacking if self._nodes else ()), *(p.log_tail() for p in programs)]
        for name, calls in (self.proxy.last_requests() if self.proxy else {}).items():
            last = map(describe, calls[-LOG_TAIL_LINES:])
            parts.append("\n  ".join([f"last requests of {name}:", *last]))
        return "\n".join(parts)

    def close(self) -> None:
        """Kill all components and copies. The Kubernetes objects stay in `etcd`."""
        self._closed = True
        for component in (*self.copies.values(), *reversed(self.components.values())):
            component.kill()
        if self.proxy is not None:
            self.proxy.close()
        if self._egress_proxy is not None:
            self._egress_proxy.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


def _port(record: Path, etcd: Cluster) -> int:
    """Return the port of the last start if it is free, so that running clients can reconnect."""
    addresses = [member.place for member in etcd.members]  # they may not be listening yet
    reserved = {port for address in addresses for port in (address.client_port, address.peer_port)}
    with contextlib.suppress(OSError, ValueError, OverflowError):
        if (last := int(record.read_text())) and last not in reserved:
            require_free(HOST, last)
            return last
    (port,) = free_ports(1)
    record.write_text(f"{port}\n")
    return port
