"""Runs a piece of a test in a simulation that a harmless fault touches."""

import pytest

from kvstore.testing import simulate


def simulated(body, seeds=(1,), **options):
    """Return what ``await body(sim)`` returns with each seed."""
    results = []

    @simulate(seeds=seeds, **options)
    async def test(sim):
        with sim.fail("no-leader", count=1):
            await sim.async_client().get("k")
        results.append(await body(sim))

    test()
    return results


def failure(body, seeds=(1,), **options):
    """Return the exception of a failing run, and all that the user reads of it."""
    with pytest.raises(Exception, match=r".") as raised:
        simulated(body, seeds, **options)
    return raised.value, "\n".join([str(raised.value), *getattr(raised.value, "__notes__", ())])
