"""The steps that `plan` chooses from."""

from collections.abc import Iterable
from dataclasses import dataclass

from kvstore.cli.local.planning.facts import (
    Answer,
    MemberList,
    Replica,
)


@dataclass(frozen=True, slots=True)
class Done:
    """Nothing is left to do."""


@dataclass(frozen=True, slots=True)
class Refuse:
    """Change nothing. `needs_repair`: a repair can go on where this start cannot."""

    reason: str
    needs_repair: bool = False


@dataclass(frozen=True, slots=True)
class Start:
    """Start the members that do not run yet, and wait until all of `names` serve.

    Attributes:
        members: the list that a member without data joins; empty to found a cluster.
        awaited: added members that are down, and that the quorum needs.
    """

    names: tuple[str, ...]
    members: MemberList
    awaited: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Replace:
    """Remove `old` from the member list, and let `names` join the `serving` members anew."""

    names: tuple[str, ...]
    old: MemberList
    serving: tuple[Answer, ...]
    as_learners: bool


@dataclass(frozen=True, slots=True)
class Rebuild:
    """Restore all local members from `source` as a new cluster, which is empty without one.

    Attributes:
        down: added members that could still supply data or a quorum, if the user started them.
    """

    source: Replica | None
    down: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Plan:
    """A step, and what the user must be told before it.

    Attributes:
        findings: what is wrong with the members.
        losses: the reasons why acknowledged writes may be missing after the step.
        dropped: the added members that the step leaves out of the cluster.
    """

    step: Done | Refuse | Start | Replace | Rebuild
    findings: tuple[str, ...] = ()
    losses: tuple[str, ...] = ()
    dropped: tuple[str, ...] = ()


def warnings_of(plan: Plan) -> list[str]:
    """Return a plan's warnings, each as whole lines."""
    texts = []
    if plan.losses:
        texts.append(
            "Writes may be missing, because:\n" + "".join(f"  - {loss}\n" for loss in plan.losses)
        )
    if plan.dropped:
        texts.append(dropping(plan.dropped))
    if isinstance(plan.step, Rebuild) and (names := ", ".join(plan.step.down)):
        texts.append(f"The data and the votes of {names} count only if you start them first.\n")
    return texts


def dropping(names: Iterable[str]) -> str:
    return (
        f"This drops the members that you added: {', '.join(names)}. Afterwards, keep them stopped"
        " until you have moved their directories aside, and then let them --join again.\n"
    )
