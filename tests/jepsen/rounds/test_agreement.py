"""A difference between members is named, and members that are only overloaded are not blamed."""

import asyncio

import pytest

from jepsen.history import Outcome
from jepsen.rounds import agreement, differences
from jepsen.rounds.client import Connection, Failed
from kvstore.cluster.recording.records import Validity
from kvstore.testing import Cluster


def test_the_first_member_that_the_lists_disagree_on_is_named():
    whole = {1: "a voter", 0xAB: "a voter", 0xCD: "a voter"}
    lists = {"m0": whole, "m1": {1: "a voter", 0xAB: "a learner"}, "m2": {1: "a voter"}}
    expected = "member ab is a voter on m0, but a learner on m1, absent on m2"
    assert differences.first_member(lists) == expected
    assert differences.first_member({"m0": whole, "m1": whole}) == ""


@pytest.mark.medium
def test_the_first_key_that_differs_is_named_even_after_it_was_overwritten(tmp_path, monkeypatch):
    async def first_differences(*clusters):
        one, other = both = [Connection(f"m{n}", c.endpoints[0]) for n, c in enumerate(clusters)]

        async def put(key):
            await one.call("put", key=key)
            return (await other.call("put", key=key)).header.revision

        for key in (b"a", b"b", b"c"):
            revision = await put(key)
        found = [await differences.first_key(both, revision)]
        await other.call("grant", ID=0xF1, TTL=600)
        await one.call("put", key=b"k\n", value=b"v")
        await other.call("put", key=b"k\n", value=b"v", lease=0xF1)
        found.append(await differences.first_key(both, revision := await put(b"k\n")))
        for each in both:
            await each.call("compact", revision=revision, physical=True)
            await each.call("put", key=b"z", value=b"." * 99 + each.name.encode())
        found.append(await differences.first_key(both, await put(b"a")))
        for each in both:
            await each.close()
        return found

    monkeypatch.setattr(differences, "PAGE", 2)
    with Cluster(1, tmp_path / "a") as one, Cluster(1, tmp_path / "b") as other:
        one.start()
        other.start()
        none, of_lease, of_long_value = asyncio.run(first_differences(one, other))
    assert none == ""
    held = "'v' (lease none) on m0, but 'v' (lease f1) on m1"
    assert of_lease == rf"key 'k\n' at revision 5 is {held}"
    assert of_long_value.startswith("key 'z' at revision 7 is '....")
    assert of_long_value.count("(101 bytes, CRC ") == 2


@pytest.mark.medium
def test_only_an_overloaded_member_gets_the_whole_time_to_recover(tmp_path, monkeypatch):
    async def compare(error):
        connection = Connection("m0", cluster.endpoints[0])
        call, failures = connection.call, iter(range(2 * agreement.ATTEMPTS))

        async def fail_puts_at_first(name, *arguments, **fields):
            if name == "put" and next(failures, None) is not None:
                raise Failed(Outcome.FAIL, error)
            return await call(name, *arguments, **fields)

        monkeypatch.setattr(connection, "call", fail_puts_at_first)
        comparisons = agreement.Agreement()
        await comparisons.compare([connection], "now")
        await connection.close()
        return comparisons.verdict.validity

    monkeypatch.setattr(agreement, "PAUSE_S", 0)
    with Cluster(1, tmp_path) as cluster:
        cluster.start()
        assert asyncio.run(compare("RESOURCE_EXHAUSTED: too many requests")) is Validity.VALID
        assert asyncio.run(compare("INVALID_ARGUMENT: refused")) is Validity.INVALID
