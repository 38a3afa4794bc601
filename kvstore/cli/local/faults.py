"""Carries out ``kvstore fault``, ``--reset`` and ``--restore`` in a running cluster."""

import contextlib
import json
import signal
import threading
import time
import warnings
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import grpc

from kvstore.api import errors
from kvstore.cli.local import restore
from kvstore.cli.local.cluster import LocalCluster, signal_all
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.fact_gathering import diagnose
from kvstore.cli.local.fault_socket import Caller, Request, Response
from kvstore.cli.local.hints import fault_command, kvstore_command
from kvstore.cli.local.options_file import as_flags, read_options, stored_flags
from kvstore.cli.local.planning.facts import is_quorum, label
from kvstore.cli.local.planning.steps import dropping
from kvstore.cli.local.repair import repair
from kvstore.cli.local.repair_options import RepairOptions
from kvstore.cli.local.reset import Reset
from kvstore.cli.local.startup import start_members
from kvstore.cli.local.timeline import Timeline
from kvstore.cluster.cluster import start_again
from kvstore.cluster.credentials.rpc_errors import needs_login
from kvstore.cluster.credentials.security import ROOT, parse_users
from kvstore.cluster.faults.injection import HIT_S, FaultMissed, FaultUnavailable, Injection
from kvstore.cluster.processes.launch import MemberEnded
from kvstore.nemesis.catalogue import METHODS
from kvstore.text.table import table

MAX_ENDED: Final = 20
"""How many ended faults are kept for ``list`` and ``heal`` to report."""


class LocalFaults:
    """The faults of a running cluster. `write` prints on the cluster's terminal."""

    def __init__(self, cluster: LocalCluster, write: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._write = write
        self._active: dict[Injection, threading.Timer | None] = {}
        self._heals_at: dict[Injection, float] = {}
        self._ended: deque[Injection] = deque(maxlen=MAX_ENDED)
        """The faults that have ended since the last ``heal``."""
        self.timeline = Timeline()
        warnings.filterwarnings("ignore", ".* affects no link")  # the caller gets an error instead

    def handle(self, request: Request, caller: Caller) -> Response:
        """Carry out a request. Faults run one at a time, while ``list`` is answered at once."""
        cluster = self._cluster
        if request.name == "list":
            return Response(self._list())
        if request.name == "state":
            return Response(json.dumps(self._state()))
        with self._exclusively_for(caller):
            if cluster.stopping:
                return Response(error="the cluster is stopping")
            previous_password = cluster.root_password  # a scheduled heal may still need it
            cluster.root_password = request.root_password or previous_password
            try:
                cluster.rescue()
                if request.name in ("repair", "reset", "restore"):
                    return self._change_data(request, caller)
                return self._heal() if request.name == "heal" else self._inject(request)
            except Exception as error:  # the caller must learn of an unexpected one too
                cluster.root_password = previous_password
                return Response(error=self._explain(request.name, error))

    def _explain(self, action: str, error: Exception) -> str:
        if not isinstance(error, MemberEnded):
            return _explain(action, error)
        cluster = self._cluster
        causes = {m.name: cluster.cause(m) for m in cluster.members if not m.running}
        failed = [
            f"{name} ended before it served{cause}" for name, cause in causes.items() if cause
        ]
        return f"{action}: " + "\n".join(failed or ["a member ended before it served"])

    @contextlib.contextmanager
    def _exclusively_for(self, caller: Caller) -> Iterator[None]:
        """Hold ``cluster.busy``, and let the cluster's messages reach the caller too."""

        def say(text: str) -> None:
            self._write(text)
            caller.say(text)

        with self._cluster.busy:
            own_say, self._cluster.say = self._cluster.say, say
            try:
                yield
            finally:
                self._cluster.say = own_say

    def report(self, healed_at: float | None = None) -> None:
        """Print the faults that have ended. The caller holds ``cluster.busy``."""
        for injection in [each for each in self._active if not each.active]:
            if timer := self._active.pop(injection):
                timer.cancel()
                del self._heals_at[injection]
            self._ended.append(injection)
            self.timeline.add("heal", str(injection), healed_at)
            self._write(f"Healed: {_with_hits(injection)}\n")

    def killed(self) -> set[str]:
        """Return the names of the members that an active fault has killed."""
        faults = self._cluster.faults
        return {name for fault in faults if fault.name == "kill" for name in fault.targets}

    def heal_at_exit(self) -> None:
        """Heal all faults except those that need a member to start."""
        with contextlib.suppress(Exception):
            self._cluster.heal()

    def _inject(self, request: Request) -> Response:
        if request.name not in METHODS:
            raise ValueError("the cluster runs a version of kvstore without this fault")
        if request.name in ("kill", "lag"):
            self._cluster.observe(self._cluster.members)
        if request.name == "rollback":
            self._check_added_members()
        began = time.monotonic()
        injection = METHODS[request.name](self._cluster, *request.arguments, **request.keywords)
        heals_at = time.monotonic() + (request.for_s or 0)
        if injection.unit == "byte" and not injection.active:
            raise FaultMissed(
                f"{injection} affects no link: it needs two different members or groups"
            )
        # Wait for the first hit, except for faults on calls, which need the user's traffic.
        if injection.unit == "byte" or not injection.active:
            try:
                injection.wait(min(HIT_S, request.for_s or HIT_S))
            except FaultMissed as error:
                injection.heal()
                raise FaultMissed(f"{error}, so nothing is injected") from None
        self.timeline.add("fault", str(injection), began)
        text = f"Injected: {_with_hits(injection)}"
        if injection.active or injection.unit == "call":  # a call fault may already be used up
            self._active[injection] = None
            if request.for_s:
                text += f"; heals after {request.for_s:g} s"
                self._heal_at(injection, heals_at)
        self._write(f"{text}\n")
        return Response(f"{text}\n")

    def _check_added_members(self) -> None:
        found = diagnose(self._cluster)
        running = list(filter(found.runs_elsewhere, found.members))
        if is_quorum((info.id for info in running), found.members):
            names = ", ".join(sorted(map(label, running)))
            raise LocalError(
                f"{names} would serve on as a second cluster. Stop them for good first"
            )
        if added := {label(info) for each in found.possible_lists for info in found.added(each)}:
            self._cluster.say(dropping(sorted(added)))

    def _heal_at(self, injection: Injection, when: float) -> None:
        def heal() -> None:
            # Lock only if healing starts members: the lock's holder may be waiting for this heal.
            with self._cluster.busy if injection.name == "kill" else contextlib.nullcontext():
                try:
                    injection.heal()
                except Exception as error:
                    if not self._cluster.stopping:
                        self._cluster.say(f"{self._explain(f'healing {injection}', error)}\n")

        timer = threading.Timer(min(when - time.monotonic(), threading.TIMEOUT_MAX), heal)
        timer.daemon = True
        self._active[injection] = timer
        self._heals_at[injection] = when
        timer.start()

    def _change_data(self, request: Request, caller: Caller) -> Response:
        cluster = self._cluster
        keywords = dict(request.keywords)
        ask = partial(caller.confirm, is_cancelled=lambda: cluster.stopping)
        confirm = ask if keywords.pop("has_terminal", False) else None
        users = keywords.pop("users", {})
        options = RepairOptions(**keywords)
        if request.name == "repair":
            self._release_members()
            repair(cluster, options, confirm)
            return Response()
        password = parse_users(users)[ROOT].password if users else cluster.root_password
        [file] = request.arguments
        try:
            if request.name == "reset":
                reset = Reset.read(cluster.directory, file, users)
                reset.ask(cluster.directory, options, confirm)
                reset.run(cluster, options)
            else:
                self._check_added_members()
                restore.ask(cluster, Path(file), options, confirm)
                restore.restore(cluster, Path(file), read_options(cluster.directory))
                self._release_members()
                start_members(cluster)
                cluster.refresh_proxies()
                restore.finish(cluster, caller.has_left)
        except LocalError as error:
            return Response(error=str(error))
        cluster.try_login(password)
        return Response()

    def _release_members(self) -> None:
        """End the faults that would keep members from serving."""
        cluster = self._cluster
        for fault in cluster.faults:
            if fault.name not in ("kill", "nospace"):  # healing these two may need the repair
                fault.heal()
        for number, member in enumerate(cluster.members):
            if member.running:  # it may have been paused from outside
                cluster.resume(number)

    def _heal(self) -> Response:
        cluster = self._cluster
        ended_members = [m for m in cluster.members if not m.running and not m.removed]
        problems = diagnose(cluster).problems if ended_members else {}
        damaged = [member for member in ended_members if member.name in problems]
        down = [member.name for member in ended_members if member not in damaged]
        active = cluster.faults
        began = time.monotonic()
        if damaged:  # the others may have no quorum, so do not wait until they serve
            signal_all(cluster.members, signal.SIGCONT)
            start_again(cluster, cluster.resolve(*down))
        cluster.heal(members=not damaged)
        self.report(began)
        ended = list(self._ended)
        self._ended.clear()
        lines = [
            f"{'Healed' if each in active else 'Ended earlier'}: {_with_hits(each)}"
            for each in ended
        ]
        lines += [f"Started: {' '.join(down)}"] if down else []
        if names := " ".join(member.name for member in damaged):
            command = f"{fault_command(cluster.directory)} repair"
            error = f"still down: {names}. To repair:\n  {command}"
            return Response("".join(f"{line}\n" for line in lines), error)
        missed = "; ".join(f"{each} hit no {each.unit}" for each in ended if not each.hits)
        output = "\n".join(lines or ["No fault was active."]) + "\n"
        return Response(output, missed and f"all faults are healed, but {missed}")

    def _state(self) -> dict[str, object]:
        """Return what the dashboard's page "Break it" shows."""
        cluster = self._cluster

        def describe(fault: Injection) -> dict[str, object]:
            heals_at = self._heals_at.get(fault) if fault.active else None
            return {
                "name": fault.name,
                "targets": fault.targets,
                "text": str(fault),
                "hits": fault.proof,
                "left_s": heals_at and max(0, heals_at - time.monotonic()),
            }

        if cluster.disposable:
            layout = {
                "size": len(cluster.members),
                "base_port": cluster.members[0].place.dialed_port,
            }
            flags = f"--ephemeral {as_flags(layout)}{' --tls' if cluster.folder else ''}"
        else:
            flags = stored_flags(cluster.directory.absolute())
        names = [member.name for member in cluster.members]
        active = cluster.faults
        injected = dict.fromkeys([*self._ended.copy(), *self._active.copy()])
        return {
            "links": cluster.links is not None,
            "cuts": [(names[a], names[b]) for a, b in cluster.links.cuts()]
            if cluster.links
            else [],
            "running": [member.name for member in cluster.members if member.running],
            "faults": [describe(fault) for fault in active],
            "ended": [describe(fault) for fault in injected if fault not in active],
            "ephemeral": cluster.disposable,
            "start_command": f"{kvstore_command()} local --faults {flags}".strip(),
            **self.timeline.json(),
        }

    def _list(self) -> str:
        rows = []
        known = [*self._ended.copy(), *self._active.copy()]
        for injection in dict.fromkeys([*known, *self._cluster.faults]):  # one may be under way
            state = "active" if injection.active else "healed"
            if injection.active and (when := self._heals_at.get(injection)):
                state += f", {max(0, when - time.monotonic()):.0f} s left"
            rows.append((str(injection), state, injection.proof))
        if not rows:
            return "No fault is active.\n"
        return table([("FAULT", "STATE", "HITS"), *rows]) + "\n"


def _with_hits(injection: Injection) -> str:
    if injection.hits:
        return f"{injection} (hit {injection.proof})"
    return f"{injection} (hit no {injection.unit}{' yet' if injection.active else ''})"


def _explain(action: str, error: Exception) -> str:
    if isinstance(error, FaultUnavailable):
        return (
            f"{action} needs proxies, and this cluster has none."
            " Start it with kvstore local --faults, or make cluster ARGS=--faults"
        )
    if not isinstance(error, grpc.RpcError):
        return str(error) if isinstance(error, FaultMissed) else f"{action}: {error}"
    if needs_login(error):
        return f"{action} needs root, because authentication is enabled: pass --user root:PASSWORD"
    if error.details() == errors.AUTH_FAILED.message:
        return f"{action}: root's password is wrong"
    return f"{action}: {error.details()}"
