"""One chaos run: episodes at rest (`jepsen.episodes`), then rounds under load on a new cluster.

    start -> clients work -> rounds of faults; after each, all members must serve and agree
    -> last reads -> check the history, scan the members' logs

A run that proved nothing is unknown, never valid: too few operations succeeded, or a fault never
had an effect or did not work. No fault follows one that did not work: a member may be missing, and
the next fault could then destroy the quorum of a correct server.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random
from typing import Literal

from jepsen import generator, history
from jepsen.episodes import runner as episodes
from jepsen.rounds import security
from jepsen.rounds.agreement import Agreement
from jepsen.rounds.final_checks import faults_found, recovery, scan_logs
from jepsen.rounds.judging import idle_workloads, judge
from jepsen.rounds.load import POLL_S, Load
from jepsen.rounds.recorder import Recorder
from jepsen.verdict import Finding, Verdict, worst
from jepsen.workloads import ALL_WORKLOADS, WORKLOADS
from jepsen.workloads.requests import Requests
from jepsen.workloads.users import Users
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.cluster.processes.scratch import scratch_directory
from kvstore.cluster.processes.server_version import is_kvstore
from kvstore.cluster.recording.records import Sample, Validity
from kvstore.nemesis import interrupts, tuning
from kvstore.nemesis.catalogue import FAULTS, SERVER_MIX
from kvstore.nemesis.driver import Nemesis, NotStarted, Timed, all_running, start_cluster
from kvstore.nemesis.kind import Kind
from kvstore.nemesis.progress import LinesOnly, Progress
from kvstore.nemesis.real_scene import RealScene
from kvstore.nemesis.sampling import sample_forever
from kvstore.nemesis.script_run import ScriptRun

FAULT_FREE_S = 5.0
"""Longest time without faults at the start: some bugs need a store that was never compacted."""
LONG_S = 10.0
"""Length of the final part of a run in which long faults are skipped, if there are short ones."""
OVERLAP_S = 0.5
"""Longest time between the beginnings of two faults of a round."""
EXTRA_S = 60.0
"""Longest extension of a run while a workload has too few successful operations."""
MIXED_REQUESTS = 300
"""The number of requests among which mixed transactions are drawn."""
MIXED_RATE = 200.0
"""Each client's rate of mixed transactions."""
REPEATS = 2
"""How often a run repeats a fault of `FAMILIES`, or a dealt one, that had no effect."""
TRIES = 4
"""How often a default run injects each fault of `RACES`."""
HISTORY = "history.jsonl"
UNFINISHED = "run"
"""The name of the verdict that makes an interrupted run unknown."""


@dataclass(frozen=True, slots=True)
class Plan:
    """Settings of a run.

    Attributes:
        seconds: how long faults come and go under load.
        fault_s, pause_s: mean length of a fault, and of the pause between two.
        clients: number of clients per workload.
        rate: maximum operations per second of each client.
        program, flags: command and flags of the members.
        network: how links are made, as for `Cluster`.
        in_order: inject each fault once, in the order of `faults`, however long that takes.
        overlap: let faults overlap, unless `fault_s` is above 10.
        required: faults that come first, and even if that takes longer than `seconds`.
        tls: demand certificates from clients and peers.
        user: ``NAME:PASSWORD`` with which the clients log in; "" for no authentication.
        episodes_s: how long episodes run before the rounds.
        episode: run only the episode with this number, and no rounds.
        episode_flags: the members' flags in episodes.
        owes_work: as in a default run, go on until each kind of episode has run, inject the faults
            that the seed is dealt, and repeat those that aim at races.
    """

    seed: int
    workloads: tuple[str, ...] = tuple(WORKLOADS)
    faults: tuple[str, ...] = SERVER_MIX
    size: int = 3
    seconds: float = 60.0
    fault_s: float = 4.0
    pause_s: float = 3.0
    clients: int = 4
    rate: float = 50.0
    program: tuple[str, ...] = PROGRAM
    flags: tuple[str, ...] = ()
    network: Literal["proxies", "namespaces"] = "proxies"
    directory: Path = field(default_factory=Path)
    in_order: bool = False
    overlap: bool = False
    required: tuple[str, ...] = ()
    tls: bool = False
    user: str = ""
    episodes_s: float = 0.0
    episode: int | None = None
    episode_flags: tuple[str, ...] = ()
    owes_work: bool = False


@dataclass(slots=True)
class Result:
    """Result of a run. ``left_out``: fault -> why it could not be injected here."""

    plan: Plan
    verdicts: list[Verdict]
    records: list[history.Record]
    left_out: dict[str, str]

    @property
    def validity(self) -> Validity:
        return worst(self.verdicts)


def run(
    plan: Plan,
    say: Callable[[str], None] = print,
    *,
    progress: Progress | None = None,
    narrow: Callable[[Finding], str] = lambda finding: "",
) -> Result:
    """Run a plan. Raises NotStarted.

    Writes ``<directory>/history.jsonl``, even if the rounds are interrupted. The result then has
    the findings so far. Each fault is announced through `progress`, or without one through `say`.
    So is each finding of an episode, with the command that `narrow` returns for it.
    """
    plan.directory.mkdir(parents=True, exist_ok=True)
    kinds = [FAULTS[name] for name in plan.faults]
    progress = progress or LinesOnly(say)
    left_out = {}
    if (plan.episodes_s or plan.episode) and (why := episodes.obstacle(plan.episode_flags)):
        if plan.episode:
            raise NotStarted(f"episodes cannot run with these flags: {why}")
        progress.say(f"left out: episodes ({why})")
        left_out[episodes.CHECKER] = why
        plan = replace(plan, seconds=plan.seconds + plan.episodes_s, episodes_s=0.0)
    options = {"program": plan.program, "network": plan.network}
    options |= security.cluster_options(plan.tls, plan.user)
    # The key lies outside the run's directory, as --auth-token cannot take a comma in its path.
    with scratch_directory("jwt-") if plan.user else contextlib.nullcontext() as keys:
        token_flags = security.token_flags(plan.seed, plan.flags, keys) if keys else ()
        flags = plan.flags + token_flags
        if line := security.describe(plan.tls, plan.user, flags):
            progress.say(line)
        at_rest = _run_episodes(plan, keys, progress, narrow)
        result = Result(plan, [], [], {})
        if not (plan.episode or interrupts.received()):
            progress.phase("starting the cluster")
            members = plan.directory / "members"
            with contextlib.suppress(interrupts.Interrupted), interrupts.postponable() as stack:
                cluster = stack.enter_context(
                    start_cluster(plan.size, members, kinds, flags=flags, **options)
                )
                runner = stack.enter_context(asyncio.Runner())
                result = runner.run(_Run(plan, cluster, progress).run())
    result.verdicts[:0] = at_rest
    if number := interrupts.received():
        note = f"it was interrupted by {number.name}"
        result.verdicts.insert(0, Verdict(UNFINISHED, Validity.UNKNOWN, note=note))
    result.left_out |= left_out
    return result


def _run_episodes(
    plan: Plan, keys: Path | None, progress: Progress, narrow: Callable[[Finding], str]
) -> list[Verdict]:
    if not (plan.episodes_s or plan.episode):
        return []
    progress.phase("running episodes", None if plan.episode else plan.episodes_s)
    # The clusters differ in their snapshots, and with users in their kind of token.
    variants = [
        flags + (security.token_flags(number, plan.episode_flags, keys) if keys else ())
        for number, flags in enumerate(tuning.snapshot_flags(plan.episode_flags))
    ]
    settings = episodes.Settings(
        plan.seed,
        plan.episodes_s,
        plan.directory / "members" / "episodes",
        size=plan.size,
        flags=plan.episode_flags,
        variants=variants,
        cluster_options={"program": plan.program, **security.cluster_options(plan.tls, "")},
        has_users=bool(plan.user),
        only=plan.episode,
        owes_episodes=plan.owes_work and not plan.episode,
    )
    return [episodes.run(settings, progress.say, narrow)]


class _Run:
    def __init__(self, plan: Plan, cluster: Cluster, progress: Progress) -> None:
        self.plan = plan
        self.cluster = cluster
        self.progress = progress
        self.random = Random(plan.seed)
        self.recorder = Recorder()
        self.workloads = [
            ALL_WORKLOADS[name](self.recorder, Random(f"{plan.seed}/{name}"))
            for name in plan.workloads
        ]
        self.postponed: Requests | None = None
        """In a run without episodes, the workload whose mixed transactions wait for the end."""
        for workload in self.workloads:
            workload.is_kvstore = is_kvstore(cluster.program)
            if isinstance(workload, Requests) and {*plan.workloads} - {workload.name, Users.name}:
                # A write that also reads at a revision makes etcd's members differ within seconds
                # (issue 18667), and every other check would then fail. Episodes send those.
                workload.allow_mixed_transactions(False)
                self.postponed = None if plan.episodes_s else workload
        self.load = Load(cluster, self.workloads, security.client_login(plan.user))
        self.nemesis = Nemesis(cluster, self.recorder, progress, self.load.follow_members)
        self.nemesis.is_starved = self.load.throttle.is_starved
        self.agreement = Agreement(self.recorder.now)
        self.differs = False
        """Whether the members differ beyond repair, so that comparing them shows nothing new."""
        self.owed: set[str] = set()
        """The faults that the rounds must include."""

    async def run(self) -> Result:
        """Run everything. The history is written however the run ends."""
        sampling = asyncio.create_task(sample_forever(self.cluster, self.recorder, in_detail=True))
        try:
            verdicts = await interrupts.cancelling(self._run())
            self.progress.phase("judging")
        except interrupts.Interrupted:
            self.progress.fault("")
            self.progress.phase("stopping")
            outages = recovery(self.nemesis.outages)
            verdicts = [each for each in (outages, self.agreement.verdict) if each.findings]
        finally:
            self.nemesis.stop.set()
            sampling.cancel()
            await asyncio.gather(sampling, return_exceptions=True)
            await self.load.close()
            history.write(self.plan.directory / HISTORY, self.recorder.records)
        verdicts += self._judge()
        return Result(self.plan, verdicts, self.recorder.records, self.nemesis.left_out)

    async def _run(self) -> list[Verdict]:
        plan = self.plan
        kinds = self.nemesis.available(FAULTS[name] for name in plan.faults)
        await self.load.start(plan.seed, plan.clients, plan.rate)
        self.progress.phase("injecting faults", None if plan.in_order else plan.seconds)
        end = asyncio.get_running_loop().time() + plan.seconds
        if not plan.in_order:
            await asyncio.sleep(
                min(FAULT_FREE_S, plan.seconds / 30) if plan.faults else plan.seconds
            )
        await self._pause()
        for chosen in ([kind] for kind in kinds) if plan.in_order else self._rounds(kinds, end):
            if not await self._round(chosen):
                self.progress.say("           no more faults: the cluster is not whole")
                break
            await self._pause()
        else:
            await self._await_enough_operations()
        self.progress.phase("healing")
        verdicts = [await self._recover()]
        is_broken = self.nemesis.is_down or self.differs or not all_running(self.cluster)
        if is_broken:  # last reads would only time out
            return [*verdicts, self.agreement.verdict]
        self.progress.phase("final reads")
        self.load.allow_compactions(False)
        of_clients = await self.load.finish()
        await self.agreement.compare(self.load.connections, "at the end")
        members_agree = all(finding.until for finding in self.agreement.verdict.findings)
        if self.postponed and members_agree:
            await self._mix_transactions(self.postponed, kinds)
            verdicts = [await self._recover()]
            of_clients = await self.load.finish()
        return [*verdicts, *of_clients, self.agreement.verdict]

    async def _recover(self) -> Verdict:
        return recovery(await self.nemesis.recover(), len(self.nemesis.scenes))

    async def _mix_transactions(self, workload: Requests, kinds: Sequence[Kind]) -> None:
        """Send mixed transactions. If the members still agree, go on while one restarts."""
        self.progress.phase("last transactions")
        workload.allow_mixed_transactions(True)
        await self.load.resume(workload, self.plan.seed, self.plan.clients, MIXED_RATE)
        enough = len(self.recorder.records) + MIXED_REQUESTS
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LONG_S):
                while len(self.recorder.records) < enough:
                    await asyncio.sleep(POLL_S)
        await self.load.finish()
        when = "after transactions that write and read at a revision"
        differing = await self.agreement.compare(self.load.connections, when)
        may_kill = (
            FAULTS["kill"] in kinds and not self.plan.in_order and not self.nemesis.unfinished
        )
        if may_kill and not differing:
            await self.load.resume(workload, self.plan.seed, self.plan.clients, self.plan.rate)
            await self._pause()
            await self._round([FAULTS["kill"]])

    def _rounds(self, kinds: Sequence[Kind], end: float) -> Iterator[generator.Round]:
        """Yield rounds of faults until the time is up and all required kinds were injected."""
        plan = self.plan
        clock = asyncio.get_running_loop().time
        required = generator.possible(plan.required, kinds)
        must_hit = generator.possible(generator.FAMILIES, kinds)
        if plan.owes_work:
            dealt = generator.dealt(plan.seed, kinds, required)
            required.update(dealt)
            must_hit.update(dealt)
            self.owed = required
        pending = {kind for kind in kinds if kind.name in required}
        skips_long = bool(pending) and not all(kind.takes_long for kind in kinds)
        # Long faults never overlap, since they could make a concurrent membership change time out.
        overlap = plan.overlap and plan.fault_s <= LONG_S
        random = Random(f"{plan.seed}/schedule")
        for chosen in generator.rounds(kinds, random, required, overlap=overlap):
            # Each outage takes a minute or more to prove, and one decides the verdict.
            if clock() >= end and (self.nemesis.outages or not pending):
                return
            is_long = skips_long and any(kind.takes_long for kind in chosen)
            needed_s = LONG_S if is_long else 0.0
            if pending.intersection(chosen) or clock() + needed_s < end:
                first_tries = [kind for kind in chosen if kind in pending]
                pending.difference_update(chosen)
                yield chosen
                for kind in first_tries:
                    yield from self._further_tries(kind, must_hit=kind.name in must_hit)

    def _further_tries(self, kind: Kind, *, must_hit: bool) -> Iterator[generator.Round]:
        if self.plan.owes_work and kind.name in generator.RACES:
            yield from ([kind] for _ in range(TRIES - 1) if not self.nemesis.outages)
        elif must_hit:
            yield from ([kind] for _ in range(REPEATS) if not self._has_hit(kind.name))

    def _has_hit(self, name: str) -> bool:
        return any(each.name == name and each.effect for each in self.nemesis.injected)

    async def _round(self, kinds: generator.Round) -> bool:
        """Inject faults, and compare the members. Returns whether more faults may follow."""
        nemesis = self.nemesis
        faults = [self._draw(kind) for kind in kinds]
        faults[0] = faults[0]._replace(delay_s=0.0)
        needs_history = any(self.random.random() < kind.needs_history for kind in kinds)
        self.load.allow_compactions(not needs_history)
        await nemesis.inject_together(faults)
        serves = all_running(self.cluster) and not nemesis.is_down
        differing: list[str] = []
        prior_findings = len(self.agreement.verdict.findings)
        if serves and not self.differs:
            when = "after " + " with ".join(kind.name for kind in reversed(kinds))
            with self.load.comparing():
                differing = await self.agreement.compare(self.load.connections, when)
        if len(self.agreement.verdict.findings) > prior_findings and not differing:
            return False  # requests fail, and no single member is to blame
        self.load.allow_compactions(True)
        if (differing or not serves) and not await asyncio.to_thread(nemesis.repair, differing):
            if not (serves and all_running(self.cluster)):
                return False
            self.differs = True  # further faults can still show crashes, outages and lost events
        # After a crash the run is invalid anyway, so more faults cannot cause a false verdict.
        is_whole = len(self.cluster.numbers) == self.plan.size
        return not nemesis.unfinished or (is_whole and bool(nemesis.ended))

    def _draw(self, kind: Kind) -> Timed:
        random = Random(self.random.random())
        scene = RealScene(self.cluster, random, random, has_program=False)
        scene.stopped = self.nemesis.stop.is_set
        scene.usual_s = self.random.uniform(0.5, 1.5) * self.plan.fault_s
        delay_s = self.random.uniform(0.0, min(OVERLAP_S, self.plan.fault_s / 4))
        return Timed(ScriptRun(kind, scene), scene.usual_s * kind.length, delay_s)

    async def _pause(self) -> None:
        await asyncio.sleep(self.random.uniform(0.5, 1.5) * self.plan.pause_s)

    async def _await_enough_operations(self) -> None:
        """Give the clients extra time, which they need on a busy machine."""
        if idle := idle_workloads(self.recorder.ops(), self.workloads):
            self.progress.phase(f"waiting for more operations of {', '.join(idle)}")
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(EXTRA_S):
                while idle_workloads(self.recorder.ops(), self.workloads):
                    await asyncio.sleep(1.0)

    def _judge(self) -> list[Verdict]:
        scenes = self.nemesis.scenes
        samples = [record for record in self.recorder.records if isinstance(record, Sample)]
        verdicts = [scan_logs(self.cluster, scenes, self.nemesis.ended, samples)]
        verdicts += faults_found(scenes, self.nemesis.unfinished)
        try:
            with interrupts.raising():
                worth, *others = judge(self.recorder.records, self.workloads)
        except interrupts.Interrupted:  # the checkers are slow, and `jepsen.cli.check` can run them
            return [each for each in verdicts if each.findings]
        if self.plan.faults and not scenes:
            verdicts.append(Verdict("faults", Validity.UNKNOWN, note="no requested fault came"))
        if missed := sorted(name for name in self.owed if not self._has_hit(name)):
            shortfall = f"these faults had no effect: {', '.join(missed)}"
            worth.leave_incomplete(shortfall, faults=",".join(missed))
        return [*verdicts, worth, *others]


__all__ = ["NotStarted", "Plan", "Result", "run"]
