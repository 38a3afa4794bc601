"""Brings all members back after their directories were removed, damaged or mixed up.

A repair gathers facts, decides (`plan`), and then takes one step, until all members serve.
"""

from dataclasses import replace
from pathlib import Path
from typing import Final

import grpc

from kvstore.cli.local import swap
from kvstore.cli.local.answers import listens
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.fact_gathering import Attempts, gather_facts
from kvstore.cli.local.planning.diagnosis import Diagnosis
from kvstore.cli.local.planning.facts import Facts, LastSeen, label
from kvstore.cli.local.planning.plan import plan_repair
from kvstore.cli.local.planning.steps import (
    Done,
    Plan,
    Rebuild,
    Refuse,
    Replace,
    Start,
    warnings_of,
)
from kvstore.cli.local.questions import Confirm
from kvstore.cli.local.rebuild import UnusableDatabase, UnusableLog, rebuild
from kvstore.cli.local.record import missing_writes
from kvstore.cli.local.rejoin import rejoin
from kvstore.cli.local.repair_options import RepairOptions
from kvstore.cli.local.rescue import rescued
from kvstore.cli.local.startup import MAX_STEPS, UNSTEADY, resume, start
from kvstore.cluster.credentials.certs import AUTHORITY, PEER, SERVER
from kvstore.cluster.credentials.security import ROOT
from kvstore.cluster.processes.launch import NotInTime

QUESTION: Final = "Any directory that the repair replaces is kept in a backup. Go on?"


def repair(cluster: LocalCluster, options: RepairOptions, confirm: Confirm | None) -> None:
    """Make all members serve. `confirm` asks the user, and is None without a terminal.

    Raises LocalError, and InterruptedError if the cluster stops.
    """
    _require_certificates(cluster)
    backup = resume(cluster) or swap.new_backup(cluster.directory)
    cluster.say("Checking the members and their directories...\n")
    try:
        _Repair(cluster, options, confirm, backup).run()
    except (NotInTime, grpc.RpcError) as error:
        cluster.raise_if_stopping()
        raise LocalError(f"a step failed, and nothing is deleted. Try again: {error}") from error
    finally:
        if backup.exists():
            cluster.say(f"Previous data is kept in {backup}\n")
    cluster.refresh_proxies()
    cluster.say("All members serve.\n")


class _Repair:
    def __init__(
        self, cluster: LocalCluster, options: RepairOptions, confirm: Confirm | None, backup: Path
    ) -> None:
        self._cluster = cluster
        self._options = options
        self._backup = backup
        self._say = cluster.say
        self._confirm = confirm
        self._attempts = Attempts()
        self._said: set[str] = set()
        self._has_rebuilt = False

    def run(self) -> None:
        cluster = self._cluster
        for _ in range(MAX_STEPS):
            with gather_facts(cluster, self._attempts, for_repair=True) as facts:
                cluster.raise_if_stopping()
                plan = plan_repair(replace(facts, gone=self._gone(facts)))
                self._say_once([f"{finding}.\n" for finding in plan.findings])
                must_ask = self._say_once(warnings_of(plan)) and not self._options.is_agreed
                if isinstance(plan.step, Rebuild) and not must_ask:  # while the members are paused
                    self._rebuild(plan.step, self._record_with(plan))
            if must_ask:
                self._ask()
                continue  # look again, because the user may have taken any time to answer
            if plan.losses and not isinstance(plan.step, Rebuild):
                cluster.record.set(self._record_with(plan))
            match plan.step:
                case Refuse(reason):
                    raise LocalError(reason)
                case Start(names):
                    down = [member.name for member in cluster.named(names) if not member.running]
                    self._say(
                        f"{'Starting' if down else 'Waiting for'} {', '.join(down or names)}...\n"
                    )
                    start(cluster, plan.step, self._attempts)
                case Replace():
                    rejoin(cluster, plan.step, self._options, self._backup)
                    self._attempts.stalled.clear()
                case Done():
                    serving = Diagnosis(facts).serving[0]
                    self._accept_revision(facts.last_seen, serving.revision)
                    swap.move_aside(rescued(cluster.directory), self._backup)
                    cluster.record.reset(serving)
                    return
        raise LocalError(UNSTEADY)

    def _accept_revision(self, seen: LastSeen, revision: int) -> None:
        """Report a revision that has gone back. Raises LocalError unless the user accepts that."""
        self._say(missing := missing_writes(seen, revision))
        # The record of a very old release shows a loss only now.
        if missing and not (self._options.is_agreed or seen.warnings):
            self._ask()

    def _ask(self) -> None:
        """Raise LocalError unless the user agrees to what was printed."""
        if self._confirm is None:
            raise LocalError(
                "the repair needs your consent, but it has no terminal to ask you. To"
                " agree, add --yes"
            )
        if not self._confirm(QUESTION):
            self._cluster.raise_if_stopping()
            raise LocalError("not confirmed, so no directory was replaced")

    def _rebuild(self, step: Rebuild, seen: LastSeen) -> None:
        if self._has_rebuilt:
            raise LocalError("the restored members do not serve; see their logs")
        name = step.source.name if step.source else ""
        try:
            rebuild(self._cluster, step.source, seen, self._backup, self._accept_revision)
        except UnusableLog as error:
            self._say(f"The log of {name} is unusable: {error}\n")
            self._attempts.unusable_logs.add(name)
        except UnusableDatabase as error:
            self._say(f"The database of {name} is unusable: {error}\n")
            self._attempts.unusable_databases.add(name)
        else:
            self._attempts = Attempts()
            self._has_rebuilt = True

    def _say_once(self, lines: list[str]) -> bool:
        """Print the lines that are new, and return whether there were any."""
        new = "".join(line for line in lines if line not in self._said)
        self._said.update(lines)
        self._say(new)
        return bool(new)

    def _record_with(self, plan: Plan) -> LastSeen:
        """Keep the warnings for the next run, which could not derive them after this step."""
        seen = self._cluster.record.last_seen
        return replace(seen, warnings=tuple(dict.fromkeys([*seen.warnings, *warnings_of(plan)])))

    def _gone(self, facts: Facts) -> frozenset[str]:
        """Return the members in ``--gone``, unless their ports show that they are still there."""
        found = Diagnosis(facts)
        named = set(self._options.gone)
        added = {label(info): info for each in found.possible_lists for info in found.added(each)}
        # Once they are dropped, the names are unknown too.
        unknown = () if self._has_rebuilt or self._attempts.started else named - added.keys()
        notes = dict.fromkeys(unknown, "no added member has that name")
        for name in named & added.keys():
            for url in filter(listens, added[name].peer_urls):
                notes[name] = f"a process still listens at {url}"
        self._say_once([f"Ignoring --gone={name}: {why}.\n" for name, why in sorted(notes.items())])
        return frozenset(named - notes.keys())


def _require_certificates(cluster: LocalCluster) -> None:
    """Without them, members that serve would look like silent ones."""
    if folder := cluster.folder:
        pairs = map(folder.files, (PEER, SERVER, f"client-{ROOT}"))
        for path in (folder.files(AUTHORITY)[0], *(path for pair in pairs for path in pair)):
            if not path.is_file():
                raise LocalError(f"{path} is missing. Stop the cluster, and start it with --repair")
