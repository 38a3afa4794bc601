"""The plan of a run: its seed, and the settings that override random draws.

Each part of a run has its own random stream. So removing a client or a fault from a plan leaves the
other parts' draws unchanged, which lets a failing run shrink well.
"""

from dataclasses import dataclass
from random import Random

CHAOS_S = 30.0
"""Virtual seconds of faults in an ordinary run."""
DAY_S = 86_400.0
FILES_EVERY = 4
"""Every n-th seed uses real files."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The settings of one run. `command` returns the command line that repeats it."""

    seed: int
    members: int = 0
    """Cluster size, 1 to 7; 0 draws it from the seed."""
    clients: int = -1
    """Number of clients, 0 to 8; -1 draws it from the seed."""
    transactors: int = -1
    """0 to 2 clients of many-key requests; -1: drawn."""
    watchers: int = -1
    """Number of watchers, 0 to 4; -1 means 4."""
    workload: str = ""
    """The workload of `jepsen.workloads` that a third of the clients run; "": drawn."""
    chaos_s: float = CHAOS_S
    """Virtual seconds of faults."""
    days: float = 0.0
    """Virtual days of a long, mostly fault-free run (`days`); 0: an ordinary run."""
    changes: bool | None = None
    """Whether members are added and removed; None: drawn."""
    pre_vote: bool | None = None
    """Whether Raft's pre-vote is on. Safety must not depend on it. None: drawn."""
    plain: bool = False
    """Whether to use the default configuration, with equal members and no bursts."""
    without: frozenset[str] = frozenset()
    """Kinds of faults that are left out."""
    skip: frozenset[int] = frozenset()
    """Faults that are left out, by their number in the run, from 1 on."""

    files: bool | None = None
    """Whether logs and backends are real files (`machines.files`); None: with every fourth
    seed. The run is the same either way."""
    mistakes: bool = False
    """Whether it is a run of `operator_errors`. Only `members`, `without` and `skip` count
    there, and the last two name mistakes."""
    contenders: int = -1
    """Clients of the Lock service, and as many of the Election service; -1: drawn if `clients` is
    drawn, except in a run of days."""

    @property
    def on_files(self) -> bool:
        return self.seed % FILES_EVERY == 0 if self.files is None else self.files

    def stream(self, part: str) -> Random:
        """Return the random stream of one part of the run. It is independent of PYTHONHASHSEED."""
        return Random(f"{self.seed}/{part}")

    def command(self) -> str:
        words = [f"python -m jepsen sim --seeds 1 --start {self.seed}"]
        if self.mistakes:
            words.append("--mistakes")
        if self.members:
            words.append(f"--members {self.members}")
        if self.clients >= 0:
            words.append(f"--clients {self.clients}")
        if self.transactors >= 0:
            words.append(f"--transactors {self.transactors}")
        if self.watchers >= 0:
            words.append(f"--watchers {self.watchers}")
        if self.contenders >= 0:
            words.append(f"--contenders {self.contenders}")
        if self.workload:
            words.append(f"--workload {self.workload}")
        if self.chaos_s != CHAOS_S:
            words.append(f"--chaos {self.chaos_s:g}")
        if self.days:
            words.append(f"--days {self.days:g}")
        if self.changes is not None:
            words.append("--changes" if self.changes else "--no-changes")
        if self.pre_vote is not None:
            words.append("--pre-vote" if self.pre_vote else "--no-pre-vote")
        if self.plain:
            words.append("--plain")
        if self.without:
            words.append(f"--without {','.join(sorted(self.without))}")
        if self.skip:
            words.append(f"--skip {','.join(map(str, sorted(self.skip)))}")
        if self.files is not None:
            words.append("--files" if self.files else "--no-files")
        return " ".join(words)
