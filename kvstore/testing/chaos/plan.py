"""The settings of one trial, and the command line and environment that the program gets."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.kubernetes.manifests import Manifest
from kvstore.cluster.processes import program
from kvstore.cluster.proxies.rpcs.own_user import OwnUser
from kvstore.cluster.proxies.rpcs.proxy import PROGRAM
from kvstore.cluster.recording.call_kinds import CallKinds
from kvstore.cluster.recording.run import Recording
from kvstore.nemesis.catalogue import FAULTS, FOR_CONTROLLERS
from kvstore.nemesis.kind import Kind
from kvstore.nemesis.steps import Step
from kvstore.testing.checks import verdict

LOAD: Final = "load"
"""The name of the process that runs --load."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The settings of one trial. ``kvstore chaos --help`` explains those not listed here.

    Attributes:
        ports: the client ports of --base-port.
        manifests: the objects of --apply.
        updates: the objects of --update.
        has_seconds: the user has chosen `seconds`.
        ignored: the patterns of --ignore.
        first: the faults that begin each round, in this order.
        owed: the faults that come once even if `seconds` are over.
        steps: the only steps to run; None for all that fit into `seconds`.
        may_take_s: how long to wait for a service to exit by itself.
        cluster: the arguments for `Cluster` that the user has chosen.
        control: the recording of a control run, if an earlier trial has needed one.
        kinds: sorts the program's calls. The runs of a series share it.
        spared: the aimed steps at which the program gives up.
        is_further: an earlier run has passed, so this one need not prove that faults touch it.
    """

    command: Sequence[str]
    check: str
    load: str = ""
    setup: str = ""
    ready: str = ""
    service: bool = False
    supervised: bool = False
    ports: Sequence[int] = ()
    compare: bool = False
    ignored: Sequence[str] = ()
    shows_values: bool = False
    copies: int
    loop: bool
    kubernetes: bool = False
    nodes: int = 0
    manifests: Sequence[Manifest] = ()
    updates: Sequence[Manifest] = ()
    strict: bool = False
    allowed: Collection[str] = ()
    denied: Collection[str] = ()
    patience_s: float
    seed: int
    faults: Sequence[str]
    named_faults: Sequence[str] = ()
    first: Sequence[str] = ()
    owed: Sequence[str] = ()
    steps: Sequence[Step] | None
    seconds: float
    has_seconds: bool = False
    fault_s: float
    pause_s: float
    timeout_s: float
    may_take_s: float = 0.0
    size: int
    user: str
    cluster: dict[str, Any]
    directory: Path
    control: Recording | None = None
    kinds: CallKinds = field(default_factory=CallKinds)
    spared: Collection[Step] = ()
    is_further: bool = False

    def judge(self, recording: Recording) -> verdict.Verdict:
        return verdict.judge(
            recording,
            strict=self.strict,
            allowed=self.allowed,
            denied=self.denied,
            patience_s=self.patience_s,
            control=self.control,
            needs_fault=not self.is_further,
        )

    @property
    def scheme(self) -> str:
        return "https" if self.cluster.get("tls") else "http"

    @property
    def is_service(self) -> bool:
        """Whether the user has declared that the program need not exit. A sweep is for services."""
        return self.service or self.strict or self.supervised or self.sweeps

    @property
    def is_only_a_service(self) -> bool:
        """Whether a service has nothing to pass but the usual checks, and being at work."""
        return self.service and not (self.strict or self.supervised or self.check or self.compare)

    @property
    def sweeps(self) -> bool:
        """Whether the run is a sweep, which compares instances of the samples."""
        return self.compare and self.kubernetes and not self.load

    def cluster_options(self) -> dict[str, Any]:
        name, _, password = self.user.partition(":")
        options = self.cluster | {"call_faults": True, "users": {name: password} if name else None}
        options["_client_ports"] = self.ports
        if self.kubernetes:  # require TLS, or any local user could read Secrets from the members
            options |= {"tls": "mutual", "peer_tls": True, "_own_user": OwnUser(self.scheme)}
        return options

    @property
    def catalogue(self) -> Mapping[str, Kind]:
        return FOR_CONTROLLERS if self.kubernetes else FAULTS

    @property
    def names(self) -> list[str]:
        return [f"copy {n}" for n in range(1, self.copies + 1)] if self.copies > 1 else [PROGRAM]

    def numbered(self, name: str, number: int) -> str:
        """Return the name of a command that runs once for each copy."""
        return f"{name} {number}" if self.copies > 1 else name

    def connect(
        self,
        cluster: Cluster,
        endpoints: Sequence[str],
        command: Sequence[str],
        number: int,
        more: Mapping[str, str],
    ) -> tuple[Sequence[str], dict[str, str]]:
        """Return a command with its placeholders filled in, and its environment plus `more`."""
        tls = cluster.tls
        files = {"cacert": tls.cacert, "cert": tls.cert, "key": tls.key} if tls else {}
        addresses = program.Addresses(endpoints, self.scheme, files)
        login = {"ETCDCTL_USER": self.user} if self.user else {}
        command, environment = program.connect(command, addresses, {**login, **more}, number)
        environment.setdefault("PYTHONUNBUFFERED", "1")  # or output would reach the timeline late
        return command, environment
