"""Shrinks a failing run, by removing parts of its plan for as long as it still fails.

Big pieces first (clients, members, half of the time, kinds of faults), then single faults. The
trade-off: any violation counts as the failure, so a shrunk run may show a different violation; both
are bugs.
"""

import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import takewhile
from typing import NamedTuple

from jepsen.simulator.draws import draw_contenders
from jepsen.simulator.faults import KINDS
from jepsen.simulator.plan import DAY_S, Plan
from kvstore.nemesis import steps

Fails = Callable[[Plan], "Failed | None"]
"""A function that runs a plan, and returns its failure or None."""


class Failed(NamedTuple):
    """A run's failure, its virtual time, and the number of faults drawn until then."""

    text: str
    at_s: float
    faults: int


def shrink(
    plan: Plan, failed: Failed, fails: Fails, has_time: Callable[[], bool]
) -> tuple[Plan, Failed]:
    """Return the smallest failing plan that was found in time, and its failure."""
    return steps.shrink(
        (plan, failed),
        lambda best: takewhile(lambda _: has_time(), _smaller(*best)),
        lambda candidate: (candidate, failure) if (failure := fails(candidate)) else None,
        max_runs=sys.maxsize,
    )


def _smaller(plan: Plan, failed: Failed) -> Iterator[Plan]:
    """Yield smaller plans, the largest reduction first."""
    if plan.mistakes:
        for number in sorted({*range(1, failed.faults + 1)} - plan.skip):
            yield replace(plan, skip=plan.skip | {number})
        return
    end = round(failed.at_s + 0.1, 1)
    if end < plan.chaos_s:
        yield replace(plan, chaos_s=end)
    days = round(failed.at_s / DAY_S + 0.0005, 3)
    if days < plan.days:
        yield replace(plan, days=days)
    if not plan.plain:
        yield replace(plan, plain=True)
    if plan.changes is not False:
        yield replace(plan, changes=False)
    for watchers in range(plan.watchers if plan.watchers >= 0 else 4):
        yield replace(plan, watchers=watchers)
    if contenders := draw_contenders(plan):
        yield replace(plan, contenders=0)
        plan = replace(plan, contenders=contenders)  # pin them: setting `clients` would drop them
    for clients in (0, 1, 2, 4):
        if plan.clients < 0 or clients < plan.clients:
            yield replace(plan, clients=clients)
    for members in (1, 3):
        if not plan.members or members < plan.members:
            yield replace(plan, members=members)
    for kind in KINDS:
        if kind not in plan.without:
            yield replace(plan, without=plan.without | {kind})
    remaining = [number for number in range(1, failed.faults + 1) if number not in plan.skip]
    size = len(remaining) // 2
    while size:
        for start in range(0, len(remaining), size):
            yield replace(plan, skip=plan.skip | set(remaining[start : start + size]))
        size //= 2
