"""A rolling upgrade as a fault of `jepsen.rounds`: clients work and are judged meanwhile."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from jepsen.checkers import explanations
from jepsen.cli.server_command import summary
from jepsen.runner import Plan, run
from kvstore.cluster.recording.records import Validity
from kvstore.nemesis.faults.processes import stop_gracefully
from tests.harness.faults import lend
from tests.upgrade.versions import Version

Steps = Sequence[tuple[int, Version]]
"""Which member gets which version next."""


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
    remaining = list(steps)

    def start_with_the_first(cluster, stack):
        for member in cluster.members:
            first.give_to(member)

    def upgrade(scene):
        """Stop a member as an operator does, and start it with another version."""
        number, version = remaining.pop(0)
        stop_gracefully(scene, *scene.target(number))
        yield scene.counted(1, f"to {version.name}")
        version.give_to(scene.cluster.members[number])
        scene.cluster.start(number)

    name = lend(monkeypatch, upgrade, ends_members=True, prepare=start_with_the_first)
    # While versions are mixed, a new member rightly refuses what the old ones cannot apply.
    explained = (*explanations._FAULT_TEXTS, "this request needs cluster level")
    monkeypatch.setattr(explanations, "_FAULT_TEXTS", explained)
    plan = Plan(
        seed=1,
        workloads=workloads,
        faults=(name,) * len(steps),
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
