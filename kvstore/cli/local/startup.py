"""Carries out `steps.Start`, and with it the plain start of a local cluster."""

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.cli.local import swap
from kvstore.cli.local.answers import ask, serves
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.errors import Damaged, LocalError, WritesMissing
from kvstore.cli.local.fact_gathering import POLL_S, Attempts, gather_facts, quick_facts
from kvstore.cli.local.hints import fault_command
from kvstore.cli.local.member_data import OVERWRITTEN
from kvstore.cli.local.planning.diagnosis import Diagnosis
from kvstore.cli.local.planning.losses import may_go_back
from kvstore.cli.local.planning.plan import plan_start
from kvstore.cli.local.planning.steps import Done, Refuse, Start, warnings_of
from kvstore.cli.local.record import missing_writes
from kvstore.cluster.faults.injection import Target
from kvstore.cluster.members.probes import PROBE_TIMEOUT_S
from kvstore.cluster.processes.launch import START_S, Member

START_TIMEOUT_S: Final = 60.0
"""How long to wait for members to serve. A restart may have to replay a long log."""
MAX_STEPS: Final = 40
"""More steps than nine members need if each fails in turn."""
UNSTEADY: Final = "the members keep losing their quorum; see their logs"


class Outcome(NamedTuple):
    """The names of the members that serve, and of those for which the time ran out."""

    serving: set[str]
    stalled: set[str]


class DiagnosingCluster(LocalCluster):
    """A local cluster that looks at the data directories before a fault starts a member."""

    def start(self, *numbers: Target, wait: bool = True, timeout_s: float = START_S) -> None:
        """Start members for a fault or its healing. Raises Damaged if one needs a repair."""
        chosen = self.resolve(*numbers) or [i for i in self.numbers if not self.members[i].running]
        members = [self.members[number] for number in chosen]
        self.rescue()
        found = Diagnosis(quick_facts(self, Attempts()))
        if may_go_back(found):
            try:
                start_members(self)  # it lets the newest data win
            except WritesMissing as error:
                command = f"{fault_command(self.directory)} repair --yes"
                raise Damaged(f"{error}.\nTo go on with the newest data:\n  {command}") from None
        else:
            self.launch_all([m for m in members if m.name not in found.problems], found.members)
        for member in members:
            if not member.running and (problem := found.problems.get(member.name)):
                raise Damaged(f"{member.name} {problem}, so it needs kvstore fault repair")
        if wait:
            self.wait_ready(*chosen, timeout_s=timeout_s)


def resume(cluster: LocalCluster) -> Path | None:
    """Finish the swap of a rebuild that was killed, and return its backup directory."""
    swap.remove_scratch(cluster.directory)
    if backup := swap.finish(cluster.directory):
        cluster.record.reload()
        cluster.say("Finished an interrupted rebuild.\n")
    if warnings := cluster.record.last_seen.warnings:
        cluster.say("".join(["An earlier repair did not finish. It had warned:\n", *warnings]))
    return backup


def start_members(cluster: LocalCluster, on_poll: Callable[[], object] | None = None) -> set[str]:
    """Start all sound members; return those that serve. Raises LocalError, InterruptedError."""
    resume(cluster)
    attempts = Attempts()
    for _ in range(MAX_STEPS):
        with gather_facts(cluster, attempts, for_repair=False) as facts:
            plan = plan_start(facts)
        cluster.raise_if_stopping()
        match step := plan.step:
            case Refuse(reason, needs_repair):
                raise Damaged(reason) if needs_repair else LocalError(reason)
            case Start():
                if plan.losses:
                    reasons = ", and ".join(plan.losses)
                    raise WritesMissing(f"writes may be missing, because {reasons}")
                if not attempts.started:
                    cluster.say("".join(warnings_of(plan)))
                if step.awaited:
                    cluster.say(
                        f"The quorum needs {', '.join(step.awaited)}, which you must start...\n"
                    )
                serving = start(cluster, step, attempts, on_poll)
            case Done():
                serving = {answer.owner for answer in Diagnosis(facts).serving if answer.owner}
        if isinstance(step, Done) or len(serving) == len(cluster.members):
            if answer := ask(cluster.named(serving)[0], cluster.folder):
                seen = facts.last_seen
                missing = missing_writes(seen, answer.revision)
                # The record of a very old release shows a loss only now.
                if missing and answer.incarnation == seen.incarnation:
                    raise WritesMissing(missing.rstrip(".\n"))
                cluster.say(missing)  # after a restore, for example
                cluster.record.reset(answer)
            return serving
    raise LocalError(UNSTEADY)


def start(
    cluster: LocalCluster,
    step: Start,
    attempts: Attempts,
    on_poll: Callable[[], object] | None = None,
) -> set[str]:
    """Start members, note the outcome in `attempts`, and return those that serve."""
    members = cluster.named(step.names)
    cluster.launch_all([member for member in members if not member.running], step.members)
    outcome = wait_serving(cluster, members, START_TIMEOUT_S, on_poll)
    attempts.started.update(step.names)
    attempts.stalled.update(outcome.stalled)
    return outcome.serving


def wait_serving(
    cluster: LocalCluster,
    members: Sequence[Member],
    timeout_s: float,
    on_poll: Callable[[], object] | None = None,
) -> Outcome:
    """Wait until all members serve, or until one ends or is refused, which needs a new plan."""
    give_up_at = time.monotonic() + timeout_s
    pending = list(members)
    accepted = [member for member in members if not cluster.is_refused(member)]
    serving: set[str] = set()
    while pending and all(member.running for member in pending):
        if any(cluster.is_refused(member) for member in pending if member in accepted):
            break
        if time.monotonic() > give_up_at:
            return Outcome(serving, {member.name for member in pending})
        time.sleep(POLL_S)
        if on_poll:
            on_poll()
        for member in pending:
            cluster.raise_if_stopping()
            if serves(cluster.listen_urls(member)[0], cluster.folder, PROBE_TIMEOUT_S):
                serving.add(member.name)
                (member.data_dir / OVERWRITTEN).unlink(missing_ok=True)  # it has caught up
                cluster.watch_directories()  # clients can write from now on
        pending = [member for member in pending if member.name not in serving]
    cluster.raise_if_stopping()
    return Outcome(serving, set())
