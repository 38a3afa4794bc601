"""Runs the simulation for mutants, with chosen kinds of faults or with an adversary."""

from jepsen.simulator.faults import KINDS
from jepsen.simulator.operator_errors.run import MISTAKES, Mistakes
from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import Outcome, Simulation
from kvstore.server.storage.wal.log import Batch
from kvstore.testing.simulation.machines.node import Node
from tests.mutants.written import adversaries
from tests.mutants.written.registry import Sim
from tests.mutants.written.stage import Stage


def simulate(seed: int, how: Sim) -> Outcome:
    if how.mistakes:
        without = frozenset(MISTAKES).difference(how.mistakes)
        return Mistakes(Plan(seed, members=how.members, without=without, mistakes=True)).run()
    plan = Plan(
        seed,
        members=how.members,
        clients=how.clients,
        transactors=how.transactors,
        watchers=how.watchers,
        contenders=how.contenders,
        chaos_s=how.chaos_s,
        changes=how.changes,
        pre_vote=how.pre_vote,
        plain=bool(how.adversary),
        files=how.files or None,
    )
    if how.adversary:
        simulation: Simulation = _Aimed(plan, how.adversary)
    else:
        simulation = Simulation(plan, how.around)
    if how.faults:
        simulation.faults._weights = [int(kind in how.faults) for kind in KINDS]
        simulation.faults._mean_pause_s = how.every_s
    if how.crash_at_votes:
        _crash_at_votes(simulation, plan)
    return simulation.run()


class _Aimed(Simulation):
    """A run whose faults come from an adversary."""

    def __init__(self, plan: Plan, adversary: str) -> None:
        super().__init__(plan)
        self._adversary = getattr(adversaries, adversary)

    def _chaos(self) -> None:
        Stage(self, self.plan).play(self._adversary, self.plan.chaos_s)


def _crash_at_votes(simulation: Simulation, plan: Plan) -> None:
    """Crash members around their vote, and start them again while the term is undecided."""
    random = plan.stream("votes")
    loop = simulation.loop
    checks = simulation.checks
    submitted = checks.submitted

    def submit(member: Node, batch: Batch) -> None:
        submitted(member, batch)
        if batch.hard_state is None or not batch.hard_state.vote or random.random() < 0.5:
            return
        incarnation = member.process.incarnation

        def crash() -> None:
            if member.up and member.process.incarnation == incarnation and loop.now < plan.chaos_s:
                member.crash()
                loop.after(random.uniform(0.0, 0.05), f"{member.name} starts", start)

        def start() -> None:
            if not member.up and not member.gone:
                member.start()

        loop.after(random.expovariate(1 / 0.01), f"{member.name} crashes at a vote", crash)

    checks.submitted = submit  # type: ignore[method-assign, assignment]
