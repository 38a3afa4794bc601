"""The order in which the candidates were drawn. README.md has the rules."""

from pathlib import Path
from random import Random

SEED = 589944989
"""Taken from `secrets` once the list was settled. A changed list needs a new seed."""
SIZES = {1: 20, 2: 10}
"""Draw -> its number of bugs."""
INVENTED = 3
"""The draw whose bugs are invented. The seed plays no part in it."""


def numbers_in(table: str) -> list[str]:
    """Return the first column of a table in this folder."""
    rows = Path(__file__).with_name(table).read_text().splitlines()[1:]
    return [row.partition("\t")[0] for row in rows]


def shuffled() -> list[str]:
    """Return etcd's numbers of all candidates, in the order of the draw."""
    numbers = numbers_in("candidates.tsv")
    Random(SEED).shuffle(numbers)
    return numbers


def drawn(draw: int) -> list[str]:
    """Return etcd's numbers of the bugs in a draw."""
    skipped = numbers_in("skipped.tsv")
    usable = [number for number in shuffled() if number not in skipped]
    first = sum(size for earlier, size in SIZES.items() if earlier < draw)
    return usable[first : first + SIZES[draw]]
