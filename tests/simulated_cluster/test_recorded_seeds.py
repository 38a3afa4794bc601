"""The unbroken server passes each run in which a simulated mutant was last found.

A run is a plan and a seed, and some find several mutants. If the bug of one of them returns, its
run fails here. A change to the simulation can make a seed take another course, so `make mutants`
finds and records them all anew before a release.
"""

from collections import defaultdict

import pytest

from kvstore.testing.simulation.machines.loop import Violation
from tests.mutants.written.recorded_seeds import recorded_seeds
from tests.mutants.written.registry import Sim, mutants
from tests.mutants.written.simulation import simulate


def recorded_runs():
    """Return each distinct plan and seed, with the names of the mutants that it found."""
    found_by = defaultdict(list)
    seeds = recorded_seeds()
    for name, mutant in sorted(mutants().items()):
        if isinstance(mutant.hunt, Sim):
            found_by[mutant.hunt, seeds.get(name)].append(name)
    return [pytest.param(*run, names, id=names[0]) for run, names in found_by.items()]


@pytest.mark.medium
@pytest.mark.parametrize(("plan", "seed", "names"), recorded_runs())
def test_the_run_that_found_a_mutant_passes_without_it(plan, seed, names):
    assert seed is not None, f"no seed is recorded for {', '.join(names)}: run `make mutants`"
    try:
        simulate(seed, plan)
    except Violation as violation:
        violation.add_note(f"This run finds the bugs of these mutants: {', '.join(names)}")
        raise
