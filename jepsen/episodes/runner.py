"""Runs episodes until the time is up and the owed ones are done, and prints each finding at once.

An episode mostly waits for starts and elections, so several clusters run side by side. A cluster is
replaced after a finding, so no finding follows from another, and after a call without an answer.
"""

from __future__ import annotations

import contextlib
import itertools
import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, as_completed, wait
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import grpc

from jepsen.chaos import tuning
from jepsen.chaos.final_checks import crash_in
from jepsen.chaos.nemesis import NotStarted, start_cluster
from jepsen.episodes import faults, outcomes, steps
from jepsen.episodes.episode import Episode, fault_of
from jepsen.episodes.model.state import Limits
from jepsen.episodes.outcomes import Stopped, Unanswered, Violation
from jepsen.episodes.session import Session, Tally
from jepsen.verdict import Finding, Verdict
from kvstore.testing import Cluster, MemberEnded, NotInTime
from kvstore.testing.access.security import ROOT
from kvstore.testing.recording.records import Validity
from kvstore.text.words import count

CHECKER: Final = "episodes"
CLUSTERS: Final = 3
EXTRA_S: Final = 60.0
"""Longest extension while an RPC has only failed, or no episode with a fault has ended."""
OWED_S: Final = 300.0
"""Longest extension for the episodes that a run owes."""
MIN_OWED: Final = 2
"""A run that owes episodes owes each kind of fault this often, or as often as its weight says."""
STEPS: Final = "steps.txt"
"""The file that lists all changes and faults of a failed episode."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The clusters and limits of a run of episodes.

    Attributes:
        only: the number of the one episode to run, whatever `seconds` says.
        cluster_options: arguments of `Cluster`, such as the program and TLS.
        variants: further flags for each of the `CLUSTERS` that run side by side.
        has_users: whether episodes enable authentication.
        owes_episodes: whether to go on after `seconds` until each fault has had its episodes.
    """

    seed: int
    seconds: float
    directory: Path
    size: int = 3
    flags: tuple[str, ...] = ()
    cluster_options: Mapping[str, Any] = field(default_factory=dict)
    variants: Sequence[tuple[str, ...]] = ((),) * CLUSTERS
    has_users: bool = False
    only: int | None = None
    owes_episodes: bool = False


def obstacle(flags: tuple[str, ...]) -> str:
    """Return why no episode can run with these flags of the members, or ""."""
    reasons = {
        "auto-compaction-retention": "a cluster that compacts by itself is never at rest",
        "max-txn-keys": "their transactions may exceed --max-txn-keys",
        "config-file": "they cannot tell the limits that --config-file sets",
    }
    found = (why for name, why in reasons.items() if tuning.setting(name, flags) not in (None, "0"))
    if why := next(found, ""):
        return why
    if _number("max-learners", flags, 1) != 1:
        return "they assume etcd's default of --max-learners"
    limits, quota = _limits(flags), _number("quota-backend-bytes", flags, 0)
    # An episode may write some dozen of the largest values, and their space is not freed at once.
    if 0 < quota < max(100 * limits.request_bytes, 256 << 20):
        return "they would exceed --quota-backend-bytes"
    if limits.request_bytes < 64 << 10 or limits.txn_ops < 16:
        return "their requests would exceed --max-request-bytes or --max-txn-ops"
    return ""


def _limits(flags: tuple[str, ...]) -> Limits:
    usual = Limits()
    return Limits(
        _number("max-txn-ops", flags, usual.txn_ops),
        _number("max-request-bytes", flags, usual.request_bytes),
    )


def _number(name: str, flags: tuple[str, ...], default: int) -> int:
    try:
        return int(tuning.setting(name, flags) or "", 0)
    except ValueError:
        return default


def run(
    settings: Settings, say: Callable[[str], None], narrow: Callable[[Finding], str] = lambda _: ""
) -> Verdict:
    """Run episodes, and return their verdict. Raises NotStarted.

    Args:
        narrow: returns the command that repeats a finding's episode.
    """
    return _Run(settings, say, narrow).run()


class _Run:
    def __init__(
        self, settings: Settings, say: Callable[[str], None], narrow: Callable[[Finding], str]
    ) -> None:
        self._settings = settings
        self._say = say
        self._narrow = narrow
        self._stop = threading.Event()
        self._began = time.monotonic()
        self._tallies: list[Tally] = []
        self._clusters: list[Cluster] = []
        self._findings: list[Finding] = []
        self._failures: Counter[tuple[str, str]] = Counter()
        """The failed episodes by kind of finding and RPC. Only the first of each is reported."""
        self._kept: set[Path] = set()
        """The directories of the clusters with a reported finding."""
        self._reporting = threading.Lock()
        self._passed: list[str] = []
        """The fault of each episode that has passed."""
        self._abandoned: list[str] = []
        """Why each episode without a result has none."""
        self._impossible: set[str] = set()
        """The faults that cannot be injected here."""

    def run(self) -> Verdict:
        only = self._settings.only
        numbers: list[Iterable[int]] = [itertools.count(n + 1, CLUSTERS) for n in range(CLUSTERS)]
        if only:
            numbers = [[only]]
        jobs: list[Future[None]] = []
        with ThreadPoolExecutor(CLUSTERS, "episodes") as threads:
            try:  # Ctrl-C can come while the threads start, and must stop those that have started
                jobs.extend(threads.submit(self._run_all, each) for each in numbers)
                for job in as_completed(jobs):
                    job.result()
            finally:
                self._stop.set()
                while wait(jobs, timeout=0.1).not_done:  # after Ctrl-C, end their waits for members
                    for member in (each for cluster in self._clusters for each in cluster.members):
                        member.kill()
        return self._verdict()

    def _is_over(self) -> bool:
        extra_s = 0.0
        if self._owed():
            extra_s = OWED_S
        elif not self._findings and self._untested():
            extra_s = EXTRA_S
        return self._stop.is_set() or self._late_s() >= extra_s

    def _late_s(self) -> float:
        return time.monotonic() - self._began - self._settings.seconds

    def _owed(self) -> list[str]:
        """Return the faults that need more episodes. After a finding, the verdict needs none."""
        if self._findings or not self._settings.owes_episodes:
            return []
        passed = Counter(self._passed[:])
        kinds = faults.possible(self._settings.size)
        lacking = [kind.name for kind in kinds if passed[kind.name] < max(MIN_OWED, kind.weight)]
        return [name for name in lacking if name not in self._impossible]

    def _skips(self, number: int) -> bool:
        """Return whether an episode would only delay those that are owed."""
        owed = self._owed()
        fault = fault_of(self._settings.seed, number, self._settings.size)
        return self._late_s() >= 0 and bool(owed) and fault.name not in owed

    def _run_all(self, numbers: Iterable[int]) -> None:
        """Run episodes one after another, on one cluster for as long as it is sound."""
        session: Session | None = None
        with contextlib.ExitStack() as cluster, contextlib.suppress(Stopped):
            for number in numbers:
                if self._is_over() and not self._settings.only:
                    return
                if self._skips(number):
                    continue
                earlier: Unanswered | None = None
                for _ in range(2):  # a call without an answer is a finding only if that repeats
                    try:
                        session = session or cluster.enter_context(self._new_session(number))
                    except NotStarted as error:
                        if not self._clusters:  # then no cluster starts with these settings
                            raise
                        self._abandoned.append(f"episode {number}: {_cause(error)}")
                        break
                    failure = self._run_one(session, number, earlier)
                    if failure or len(session.cluster.numbers) != self._settings.size:
                        cluster.close()
                        session = None
                    if not (isinstance(failure, Unanswered) and failure.is_steady):
                        break
                    earlier = failure

    @contextlib.contextmanager
    def _new_session(self, number: int) -> Iterator[Session]:
        settings = self._settings
        directory = settings.directory / f"from-{number}"
        shutil.rmtree(directory, ignore_errors=True)  # of this episode's first attempt
        flags = settings.flags + settings.variants[(number - 1) % CLUSTERS]
        options = {**settings.cluster_options, "flags": flags}
        with start_cluster(settings.size, directory, (), **options) as cluster:
            cluster.root_password = ROOT
            self._tallies.append(tally := Tally())
            try:
                session = Session(cluster, _limits(settings.flags), tally, self._stop)
            except (grpc.RpcError, NotInTime, MemberEnded) as error:
                raise NotStarted(f"its members could not be listed: {_cause(error)}") from error
            self._clusters.append(cluster)
            yield session
        if cluster.directory not in self._kept:
            shutil.rmtree(directory)

    def _run_one(
        self, session: Session, number: int, earlier: Unanswered | None
    ) -> Exception | None:
        """Run an episode, record its result, and return why it did not pass."""
        settings = self._settings
        has_json = not tuning.is_off("enable-grpc-gateway", settings.flags)
        episode = Episode(
            session, settings.seed, number, has_users=settings.has_users, has_json=has_json
        )
        try:
            episode.run()
            for member in session.cluster.members:
                if crash := crash_in(member.log_path):
                    raise Violation(outcomes.CRASH, f"{member.name}: {crash}")
        except Exception as error:
            if self._stop.is_set():
                raise Stopped from None
            if violation := _as_violation(session.cluster, error, earlier):
                with self._reporting:
                    self._report(violation, session, episode, number)
                return violation
            if isinstance(error, faults.Unavailable):
                self._impossible.add(episode.fault.name)
            self._abandoned.append(f"episode {number}: {_cause(error)}")
            return error
        self._passed.append(episode.fault.name)
        return None

    def _report(
        self, violation: Violation, session: Session, episode: Episode, number: int
    ) -> None:
        self._failures[violation.kind, violation.rpc] += 1
        if self._failures[violation.kind, violation.rpc] > 1:
            return
        self._kept.add(session.cluster.directory)
        title, shown = steps.excerpt(session.steps, episode.focus, violation.subjects)
        intro = f"in episode {number}, {title}"
        lines = [str(violation), f"{intro}:" if shown else intro, *(f"  {s}" for s in shown)]
        with contextlib.suppress(OSError):  # a full disk must not cost the finding
            listed = "".join(f"{step}\n" for step in session.steps)
            (session.cluster.directory / STEPS).write_text(listed, "utf-8")
        lines.append(f"logs, data and {STEPS}: {session.cluster.directory}")
        finding = Finding(violation.kind, "\n".join(lines), episode=number)
        self._findings.append(finding)
        if command := self._narrow(finding):
            lines.append(f"narrow: {command}")
        elapsed_s = time.monotonic() - self._began
        lines[0] = f"{elapsed_s:7.1f} s  FOUND {violation.kind}: {lines[0]}"
        self._say(("\n" + " " * 11).join(lines))

    def _untested(self) -> str:
        """Return why the episodes so far prove too little, or ""."""
        tallies = self._tallies
        unanswered = {rpc for each in tallies for rpc, calls in [*each.unanswered.items()] if calls}
        if failed := [rpc for rpc in unanswered if not any(each.served[rpc] for each in tallies)]:
            return f"these calls never succeeded: {', '.join(sorted(failed))}"
        if self._settings.only:
            return "" if self._passed else "the episode did not come to its end"
        if not set(self._passed) - {faults.NO_FAULT.name}:
            return "no episode with a fault came to its end"
        return ""

    def _verdict(self) -> Verdict:
        checked = sum(each.served.total() + each.refused.total() for each in self._tallies)
        kinds = ", ".join(f"{n} {name}" for name, n in sorted(Counter(self._passed).items()))
        summary = f"{count(len(self._passed), 'episode')} passed" + (kinds and f" ({kinds})")
        if failed := self._failures.total():
            summary += f"; {failed} failed, with {count(len(self._findings), 'distinct finding')}"
        if self._abandoned:
            summary += f"; {len(self._abandoned)} had no result, such as {self._abandoned[-1]}"
        self._say(f"{time.monotonic() - self._began:7.1f} s  {summary}")
        untested = "" if self._findings else self._untested()
        validity = Validity.UNKNOWN if untested else Validity.VALID
        note = count(len(self._passed) + self._failures.total(), "episode")
        verdict = Verdict(CHECKER, validity, checked, note=untested or note)
        if owed := self._owed():
            verdict.shortfall = f"time ran out before enough episodes of {', '.join(owed)}"
        verdict.add(self._findings)
        return verdict


def _as_violation(
    cluster: Cluster, error: Exception, earlier: Unanswered | None
) -> Violation | None:
    """Return what an episode's error proves about the server, if anything. Raises other errors."""
    if isinstance(error, Violation):
        return error
    if isinstance(error, MemberEnded):
        crashes = filter(None, (crash_in(member.log_path) for member in cluster.members))
        text = ": ".join([_cause(error).rstrip(":"), *itertools.islice(crashes, 1)])
        return Violation(outcomes.MEMBER_ENDED, text)
    if isinstance(error, NotInTime):
        return Violation(outcomes.NO_RECOVERY, _cause(error))
    if isinstance(error, Unanswered):
        has_repeated = earlier is not None and earlier.rpc == error.rpc and error.is_steady
        text = f"{error}, on two clusters"
        return Violation(error.kind, text, error.rpc) if has_repeated else None
    if isinstance(error, faults.Unavailable | grpc.RpcError | OSError):
        return None
    raise error


def _cause(error: Exception) -> str:
    text = error.details() if isinstance(error, grpc.Call) else str(error)
    return str(text).partition("\n")[0]
