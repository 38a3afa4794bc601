"""The seeds that last found the simulated mutants, as `make mutants` has recorded them."""

import json
import re

from tests.mutants.written.cli import RESULTS


def recorded_seeds() -> dict[str, int]:
    """Return each mutant's seed. After a change of the code, it may no longer find the mutant."""
    results = json.loads(RESULTS.read_text())
    return {
        found["mutant"]: int(seed[1])
        for found in results
        if (seed := re.match(r"seed (\d+) ", found["text"]))
    }
