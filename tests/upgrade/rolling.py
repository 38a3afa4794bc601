"""A rolling upgrade as a fault of `jepsen.rounds`: clients work and are judged meanwhile."""

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import ClassVar

import pytest

from jepsen.checkers import explanations
from jepsen.cli.server_command import summary
from jepsen.runner import Plan, run
from jepsen.verdict import Finding
from kvstore.cluster.recording.records import Validity
from kvstore.nemesis.faults import FAULTS
from kvstore.nemesis.faults.base import Done, Fault
from kvstore.nemesis.faults.processes import GRACEFUL
from kvstore.testing import Cluster
from tests.upgrade.versions import Version

Steps = Sequence[tuple[int, Version]]
"""Which member gets which version next."""


class Roll(Fault):
    """Stop a member as an operator does, and start it with another version."""

    name = "roll"
    ends_members = True
    first: ClassVar[Version]
    """What all members start with."""
    steps: ClassVar[list[tuple[int, Version]]]

    @classmethod
    def prepare(cls, cluster: Cluster, stack: ExitStack) -> None:
        for member in cluster.members:
            cls.first.give_to(member)

    def begin(self) -> Done:
        self._number, self._version = self.steps.pop(0)
        done = self.hits(self._number)
        done.detail = f"to {self._version.name}"
        code = self.cluster.stop(self._number)
        done.effect = 1
        if code not in GRACEFUL:
            text = f"{done.targets[0]} ended with {code} at SIGTERM"
            done.findings.append(Finding("no graceful end", text))
        return done

    def end(self, done: Done) -> None:
        self._version.give_to(self.cluster.members[self._number])
        self.cluster.start(self._number)


def roll(
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    first: Version,
    steps: Steps,
    workloads: tuple[str, ...],
    *,
    pause_s: float,
    rate: float,
) -> list[str]:
    """Roll members from version to version under load; return what each member logged.

    Fails if a client saw a broken promise, a member ended by itself or a step did not work.

    Args:
        pause_s: mean time before, within and after each step.
        rate: as in `jepsen.runner.Plan`.
    """
    rolling = type("Roll", (Roll,), {"first": first, "steps": list(steps)})
    monkeypatch.setitem(FAULTS, Roll.name, rolling)
    # While versions are mixed, a new member rightly refuses what the old ones cannot apply.
    explained = (*explanations._FAULT_TEXTS, "this request needs cluster level")
    monkeypatch.setattr(explanations, "_FAULT_TEXTS", explained)
    plan = Plan(
        seed=1,
        workloads=workloads,
        faults=(Roll.name,) * len(steps),
        fault_s=pause_s,
        pause_s=pause_s,
        clients=2,
        rate=rate,
        directory=directory,
        in_order=True,
    )
    said: list[str] = []
    result = run(plan, said.append)
    told = "\n".join([*said, summary(result)])
    assert result.validity is Validity.VALID, told
    assert "did not work" not in told, told
    return [path.read_text() for path in sorted((directory / "members").glob("m*.log"))]
