"""Runs the command of ``--setup`` before the program starts."""

import asyncio
from collections.abc import Iterator

from kvstore.cluster.processes import placeholders
from kvstore.cluster.proxies.rpcs.proxy import PROGRAM
from kvstore.testing.chaos.copies import Copy
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.chaos.processes import Processes


async def run(plan: Plan, processes: Processes) -> tuple[Copy, str] | None:
    """Return the command that has failed, if one has, and a clause that says how."""
    for setup in _commands(plan, processes):
        try:
            code = await asyncio.wait_for(setup.run(), plan.timeout_s)
        except TimeoutError:
            advice = "if it needs longer, raise --timeout"
            return setup, f"{_subject(setup)} still ran after {plan.timeout_s:g} s; {advice}"
        if code:
            return setup, f"{_subject(setup)} {setup.exits[-1].text}"
    return None


def _subject(setup: Copy) -> str:
    return "the " + setup.name.replace(" ", " of copy ")


def _commands(plan: Plan, processes: Processes) -> Iterator[Copy]:
    """Yield the setup commands. They get the program's ports, to write into its config file."""
    if "copy" not in placeholders.names_in(plan.setup):
        yield processes.shell("setup", plan.setup, number=1, ports_of=PROGRAM)
        return
    for number, name in enumerate(plan.names, 1):
        yield processes.shell(
            plan.numbered("setup", number), plan.setup, number=number, ports_of=name
        )
