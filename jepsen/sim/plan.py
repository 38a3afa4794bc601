"""What a run consists of, as far as it is not drawn: the seed, and what is set by hand.

Each part of a run draws from a stream of chance of its own, so that taking something out of a plan
(a client, a kind of fault, one fault) leaves what the other parts draw as it was. That is what
makes a failing run shrink well.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

CHAOS_S = 30.0
"""Virtual seconds of faults in an ordinary run."""
DAY_S = 86_400.0
FILES_EVERY = 4
"""One seed in so many runs on real files."""
NO_IDENTITIES_EVERY = 10
"""One seed in so many runs without identities."""


@dataclass(frozen=True, slots=True)
class Plan:
    """One run. `command` says how to repeat it."""

    seed: int
    members: int = 0
    """1 to 7; 0: drawn."""
    clients: int = -1
    """0 to 8; -1: drawn."""
    transactors: int = -1
    """0 to 2 clients of many-key requests; -1: drawn."""
    watchers: int = -1
    """0 to 4; -1: 4."""
    workload: str = ""
    """Which workload of `jepsen.workloads` a part of the clients carries out; "": drawn."""
    chaos_s: float = CHAOS_S
    """Virtual seconds of faults."""
    days: float = 0.0
    """Virtual days of a life that is calm but for short times of faults (`jepsen.sim.days`); 0: an
    ordinary run."""
    changes: bool | None = None
    """Whether members come and go; None: drawn."""
    pre_vote: bool | None = None
    """Whether candidates ask first; safety must not need it. None: drawn."""
    plain: bool = False
    """Whether the run has the plain `Surroundings`: members are equal, and there are no bursts."""
    without: frozenset[str] = frozenset()
    """Kinds of faults that are left out."""
    skip: frozenset[int] = frozenset()
    """Faults that are left out, by their number in the run, from 1 on."""

    files: bool | None = None
    """Whether logs and backends are real files (`testing.world.files`); None: with every fourth
    seed. The run is the same either way."""
    mistakes: bool = False
    """Whether it is a run of `jepsen.sim.mistakes`. Only `members`, `without` and `skip` count
    there, and the last two name episodes."""
    contenders: int = -1
    """Clients of the Lock service, and as many of the Election service; -1: drawn if `clients` is
    drawn, except in a run of days."""
    identities: bool | None = None
    """Whether members have identities, as real ones do. Without them, a cluster begins at the first
    level, and tags its terms only once that has risen. None: with nine seeds in ten."""

    @property
    def has_identities(self) -> bool:
        by_seed = (self.seed + 1) % NO_IDENTITIES_EVERY != 0
        return by_seed if self.identities is None else self.identities

    @property
    def on_files(self) -> bool:
        return self.seed % FILES_EVERY == 0 if self.files is None else self.files

    def stream(self, part: str) -> Random:
        """The chance of one part of the run. A text seeds it: the same with every hash seed."""
        return Random(f"{self.seed}/{part}")

    def command(self) -> str:
        """The command that repeats this run."""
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
        if self.identities is not None:
            words.append("--identities" if self.identities else "--no-identities")
        return " ".join(words)
