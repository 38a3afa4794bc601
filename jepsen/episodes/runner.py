"""Runs episodes until the time is up, and prints each finding at once.

An episode mostly waits for starts and elections, so several threads run episodes side by side, each
on its own cluster. A thread keeps its cluster only while episodes pass, so that no finding follows
from another.

A busy machine can leave a call without an answer. So that is a finding only if the cluster was
otherwise healthy, and if the same RPC gets no answer when the episode runs again on a new cluster.

A default run *owes* a minimum number of passed episodes for each fault. If some are missing when
its time is up, it goes on with only those.
"""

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
from typing import Any, Final, TypeGuard

import grpc

from jepsen.episodes import faults, outcomes, steps
from jepsen.episodes.episode import Episode, fault_of
from jepsen.episodes.outcomes import Stopped, Unanswered, Unavailable, Violation
from jepsen.episodes.session import Session, Tally
from jepsen.model.state import Limits
from jepsen.rounds.final_checks import crash_in
from jepsen.verdict import Finding, Verdict
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.credentials.security import ROOT
from kvstore.cluster.processes.launch import MemberEnded, NotInTime
from kvstore.cluster.recording.records import Validity
from kvstore.nemesis import interrupts, tuning
from kvstore.nemesis.driver import NotStarted, start_cluster
from kvstore.text.words import count

CHECKER: Final = "episodes"
CLUSTERS: Final = 3
EXTRA_S: Final = 60.0
"""Longest overtime while some RPC has never succeeded, or no episode with a fault has passed."""
OWED_S: Final = 300.0
"""Longest overtime for the episodes that a run owes."""
MIN_OWED: Final = 2
"""The fewest episodes that a run owes for a fault. If the fault's weight is higher, that counts."""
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
    for name, reason in reasons.items():
        if tuning.setting(name, flags) not in (None, "0"):
            return reason
    if _integer_flag("max-learners", flags, 1) != 1:
        return "they assume etcd's default of --max-learners"
    limits = _limits(flags)
    quota = _integer_flag("quota-backend-bytes", flags, 0)
    # An episode may write some dozen of the largest values, and their space is not freed at once.
    if 0 < quota < max(100 * limits.request_bytes, 256 << 20):
        return "they would exceed --quota-backend-bytes"
    if limits.request_bytes < 64 << 10 or limits.txn_ops < 16:
        return "their requests would exceed --max-request-bytes or --max-txn-ops"
    return ""


def _limits(flags: tuple[str, ...]) -> Limits:
    defaults = Limits()
    return Limits(
        _integer_flag("max-txn-ops", flags, defaults.txn_ops),
        _integer_flag("max-request-bytes", flags, defaults.request_bytes),
    )


def _integer_flag(name: str, flags: tuple[str, ...], default: int) -> int:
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


class _SessionCache:
    """The session of one thread. Its cluster starts on demand, and runs until it is discarded."""

    def __init__(
        self,
        new_session: Callable[[int], contextlib.AbstractContextManager[Session]],
        cleanup: contextlib.ExitStack,
    ) -> None:
        """Closing `cleanup` stops the last cluster."""
        self._new_session = new_session
        self._cleanup = cleanup
        self._session: Session | None = None

    def get(self, number: int) -> Session:
        """Return a session for the episode with this number. Raises NotStarted."""
        if self._session is None:
            self._session = self._cleanup.enter_context(self._new_session(number))
        return self._session

    def discard(self) -> None:
        """Stop the cluster, so that the next episode gets a new one."""
        self._cleanup.close()
        self._session = None


class _Run:
    """One run of episodes. Its threads share the results that it collects."""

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
        """Every cluster that has started, including those that have since been discarded."""
        self._findings: list[Finding] = []
        self._failures: Counter[tuple[str, str]] = Counter()
        """The failed episodes by kind of finding and RPC. Only the first of each is reported."""
        self._kept: set[Path] = set()
        """The directories of the clusters with a reported finding."""
        self._reporting = threading.Lock()
        self._passed: list[str] = []
        """The fault of each episode that has passed."""
        self._abandoned: list[str] = []
        """The reason for each episode that neither passed nor proved a violation."""
        self._impossible: set[str] = set()
        """The faults that cannot be injected here."""

    def run(self) -> Verdict:
        jobs: list[Future[None]] = []
        with ThreadPoolExecutor(CLUSTERS, "episodes") as threads:
            try:  # Ctrl-C can come while the threads start, and must stop those that have started
                shares = self._numbers_by_thread()
                jobs.extend(threads.submit(self._run_in_sequence, numbers) for numbers in shares)
                with contextlib.suppress(interrupts.Interrupted), interrupts.raising():
                    for job in as_completed(jobs):
                        job.result()
            finally:
                self._stop_threads(jobs)
        self._say(f"{time.monotonic() - self._began:7.1f} s  {self._summary()}")
        return self._verdict()

    def _numbers_by_thread(self) -> list[Iterable[int]]:
        """Return the episodes of each thread: 1, 4, 7, ... for the first of three."""
        if self._settings.only:
            return [[self._settings.only]]
        return [itertools.count(first, CLUSTERS) for first in range(1, CLUSTERS + 1)]

    def _stop_threads(self, jobs: Sequence[Future[None]]) -> None:
        self._stop.set()
        # After Ctrl-C, a thread may be waiting for a member. Killing the member ends that wait.
        while wait(jobs, timeout=0.1).not_done:
            for cluster in self._clusters:
                for member in cluster.members:
                    member.kill()

    def _is_over(self) -> bool:
        allowed_overtime_s = 0.0
        if self._owed():
            allowed_overtime_s = OWED_S
        elif not self._findings and self._why_inconclusive():
            allowed_overtime_s = EXTRA_S
        return self._stop.is_set() or self._overtime_s() >= allowed_overtime_s

    def _overtime_s(self) -> float:
        """Return the time since the planned end, which is negative before it."""
        return time.monotonic() - self._began - self._settings.seconds

    def _owed(self) -> list[str]:
        """Return the faults that need more episodes. After a finding, the verdict needs none."""
        if self._findings or not self._settings.owes_episodes:
            return []
        passed = Counter(self._passed.copy())  # other threads append to the list
        kinds = faults.possible(self._settings.size)
        lacking = [kind.name for kind in kinds if passed[kind.name] < max(MIN_OWED, kind.weight)]
        return [name for name in lacking if name not in self._impossible]

    def _would_delay_owed(self, number: int) -> bool:
        """Return whether an episode would use overtime that other faults need."""
        owed = self._owed()
        fault = fault_of(self._settings.seed, number, self._settings.size)
        return self._overtime_s() >= 0 and bool(owed) and fault.name not in owed

    def _run_in_sequence(self, numbers: Iterable[int]) -> None:
        """Run the episodes of one thread."""
        with contextlib.ExitStack() as cleanup, contextlib.suppress(Stopped):
            sessions = _SessionCache(self._new_session, cleanup)
            for number in numbers:
                if self._is_over() and not self._settings.only:
                    return
                if not self._would_delay_owed(number):
                    self._run_with_retry(sessions, number)

    def _run_with_retry(self, sessions: _SessionCache, number: int) -> None:
        """Run an episode, and once more if a healthy cluster has left a call without an answer."""
        failure = self._attempt(sessions, number, earlier=None)
        if not _deserves_retry(failure):
            return
        second_failure = self._attempt(sessions, number, earlier=failure)
        if second_failure is None:  # nothing else would mention the unanswered call
            self._abandon(number, failure)

    def _attempt(
        self, sessions: _SessionCache, number: int, earlier: Unanswered | None
    ) -> Exception | None:
        """Call `_run_episode` on the thread's cluster, and discard a cluster that is then unfit."""
        try:
            session = sessions.get(number)
        except NotStarted as error:
            if not self._clusters:  # none has ever started, so the settings must be wrong
                raise
            self._abandon(number, error)
            return error
        failure = self._run_episode(session, number, earlier)
        has_changed_size = len(session.cluster.numbers) != self._settings.size
        if failure or has_changed_size:
            sessions.discard()
        return failure

    @contextlib.contextmanager
    def _new_session(self, number: int) -> Iterator[Session]:
        """Start a cluster for the episodes from `number` on. Only a finding keeps its files."""
        settings = self._settings
        directory = settings.directory / f"from-{number}"
        shutil.rmtree(directory, ignore_errors=True)  # a first attempt may have left it
        flags = settings.flags + settings.variants[(number - 1) % CLUSTERS]
        options = {**settings.cluster_options, "flags": flags}
        with start_cluster(settings.size, directory, (), **options) as cluster:
            cluster.root_password = ROOT
            tally = Tally()
            self._tallies.append(tally)
            try:
                session = Session(cluster, _limits(settings.flags), tally, self._stop)
            except (grpc.RpcError, NotInTime, MemberEnded) as error:
                raise NotStarted(f"its members could not be listed: {_cause(error)}") from error
            self._clusters.append(cluster)
            yield session
        if cluster.directory not in self._kept:
            shutil.rmtree(directory)

    def _run_episode(
        self, session: Session, number: int, earlier: Unanswered | None
    ) -> Exception | None:
        """Run an episode, record its result, and return its error, or None if it has passed.

        Args:
            earlier: the unanswered call that ended the first attempt, if this is the second.
        """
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
            if isinstance(error, Unavailable):
                self._impossible.add(episode.fault.name)
            if earlier or not _deserves_retry(error):
                self._abandon(number, error)
            return error
        self._passed.append(episode.fault.name)
        return None

    def _abandon(self, number: int, error: Exception) -> None:
        self._abandoned.append(f"episode {number}: {_cause(error)}")

    def _report(
        self, violation: Violation, session: Session, episode: Episode, number: int
    ) -> None:
        """Count a failed episode. Record and print it if it is the first of its kind and RPC."""
        self._failures[violation.kind, violation.rpc] += 1
        if self._failures[violation.kind, violation.rpc] > 1:
            return
        self._kept.add(session.cluster.directory)
        title, shown = steps.excerpt(session.steps, episode.focus, violation.subjects)
        intro = f"in episode {number}, {title}"
        lines = [str(violation), f"{intro}:" if shown else intro, *(f"  {s}" for s in shown)]
        with contextlib.suppress(OSError):  # a full disk must not cost the finding
            listed = "".join(f"{outcomes.in_full(step)}\n" for step in session.steps)
            (session.cluster.directory / STEPS).write_text(listed, "utf-8")
        lines.append(f"logs, data and {STEPS}: {session.cluster.directory}")
        finding = Finding(violation.kind, "\n".join(lines), episode=number)
        self._findings.append(finding)
        if command := self._narrow(finding):
            lines.append(f"narrow: {command}")
        elapsed_s = time.monotonic() - self._began
        lines[0] = f"{elapsed_s:7.1f} s  FOUND {violation.kind}: {lines[0]}"
        self._say(("\n" + " " * 11).join(lines))

    def _why_inconclusive(self) -> str:
        """Return why the episodes so far prove too little, or ""."""
        if failed := self._rpcs_without_success():
            return f"these calls never succeeded: {', '.join(failed)}"
        if self._settings.only:
            return "" if self._passed else "the episode did not come to its end"
        if not set(self._passed) - {faults.NO_FAULT.name}:
            return "no episode with a fault came to its end"
        return ""

    def _rpcs_without_success(self) -> list[str]:
        """Return the RPCs that went unanswered at least once, and that no cluster has served."""
        unanswered: set[str] = set()
        for tally in self._tallies:
            counts = list(tally.unanswered.items())  # a copy, since another thread may add to it
            unanswered.update(rpc for rpc, calls in counts if calls)
        return sorted(
            rpc for rpc in unanswered if not any(tally.served[rpc] for tally in self._tallies)
        )

    def _summary(self) -> str:
        summary = f"{count(len(self._passed), 'episode')} passed"
        if by_fault := sorted(Counter(self._passed).items()):
            listed = ", ".join(f"{times} {name}" for name, times in by_fault)
            summary += f" ({listed})"
        if failed := self._failures.total():
            summary += f"; {failed} failed, with {count(len(self._findings), 'distinct finding')}"
        if self._abandoned:
            summary += f"; {len(self._abandoned)} had no result, such as {self._abandoned[-1]}"
        return summary

    def _verdict(self) -> Verdict:
        checked = sum(tally.served.total() + tally.refused.total() for tally in self._tallies)
        why_unknown = "" if self._findings else self._why_inconclusive()
        if interrupts.received() and not self._findings:
            why_unknown = f"{count(len(self._passed), 'episode')} had passed"
        validity = Validity.UNKNOWN if why_unknown else Validity.VALID
        note = why_unknown or count(len(self._passed) + self._failures.total(), "episode")
        verdict = Verdict(CHECKER, validity, checked, note=note)
        if (owed := self._owed()) and not interrupts.received():
            shortfall = f"time ran out before enough episodes of {', '.join(owed)}"
            # Episodes get half of --seconds, so this doubles the time that they have had.
            seconds = 4 * (self._settings.seconds + OWED_S)
            verdict.leave_incomplete(shortfall, seconds=f"{seconds:g}")
        verdict.add(self._findings)
        return verdict


def _deserves_retry(error: Exception | None) -> TypeGuard[Unanswered]:
    return isinstance(error, Unanswered) and error.is_steady


def _as_violation(
    cluster: Cluster, error: Exception, earlier: Unanswered | None
) -> Violation | None:
    """Return the violation that an episode's error proves, or None if it proves nothing.

    An error that no server could have caused is a bug in the episode, and is raised again.
    """
    if isinstance(error, Violation):
        return error
    if isinstance(error, MemberEnded):
        text = _cause(error).rstrip(":")
        for member in cluster.members:
            if crash := crash_in(member.log_path):
                return Violation(outcomes.MEMBER_ENDED, f"{text}: {crash}")
        return Violation(outcomes.MEMBER_ENDED, text)
    if isinstance(error, NotInTime):
        return Violation(outcomes.NO_RECOVERY, _cause(error))
    if isinstance(error, Unanswered):
        if earlier is not None and earlier.rpc == error.rpc and error.is_steady:
            return Violation(error.kind, f"{error}, on two clusters", error.rpc)
        return None
    if isinstance(error, Unavailable | grpc.RpcError | OSError):
        return None
    raise error


def _cause(error: Exception) -> str:
    """Return the first line of an error's message."""
    text = error.details() if isinstance(error, grpc.Call) else str(error)
    return str(text).partition("\n")[0]
