"""How fast `simulate` runs seeds and finds bugs, whether the twins pass, and its memory."""

from __future__ import annotations

import argparse
import re
import resource
import time
from functools import partial

from kvstore.testing import simulate
from kvstore.testing.simulation import search
from tests.testing.simulation import programs

BUGS = {
    **{bug: partial(programs.billing, bug=bug) for bug in ("unfenced", "retry")},
    **{name: partial(programs.example, name=name, twin="bug") for name in programs.COPIES},
}
TWINS = {
    "three workers": partial(programs.billing, bug="none"),
    **{name: partial(programs.example, name=name, twin="fixed") for name in programs.COPIES},
}


def run(scenario, seeds) -> str:
    """Return what a failure says about its seed and faults, or "" if all seeds pass."""

    @simulate(seeds=seeds)
    async def test(sim):
        await scenario(sim)

    try:
        test()
    except AssertionError as error:
        notes = "\n".join(getattr(error, "__notes__", ()))
        return (re.findall("Seed .*", notes) or [str(error)])[0]
    return ""


def find(name: str, first: int) -> None:
    began, shrink, found = time.process_time(), search.shrink, []

    def note_the_time(*arguments):
        found.append(time.process_time() - began)
        return shrink(*arguments)

    search.shrink = note_the_time
    try:
        told = run(BUGS[name], range(first, first + 100))
    finally:
        search.shrink = shrink
    took = time.process_time() - began
    when = f"found after {found[0]:.1f} s, explained after {took:.1f} s" if found else "not shrunk"
    print(f"{name}_bug: {when}. {told}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=[*dict.fromkeys([*BUGS, *TWINS])])
    parser.add_argument("--seeds", type=int, default=1000, help="for each twin")
    parser.add_argument("--start", type=int, default=1, help="the first seed for the bugs")
    options = parser.parse_args()
    for name in filter(BUGS.__contains__, options.names):
        find(name, options.start)
    for name in filter(TWINS.__contains__, options.names if options.seeds else ()):
        began = time.process_time()
        told = run(TWINS[name], options.seeds) or f"passes {options.seeds} seeds"
        rate = 60 * options.seeds / (time.process_time() - began)
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
        print(f"{name}: {told}; {rate:.0f} a minute; {peak:.0f} MB at most so far", flush=True)


if __name__ == "__main__":
    main()
