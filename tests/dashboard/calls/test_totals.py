"""Totals stay exact and bounded, and group the keys that differ only by an id."""

import fnmatch
import math
import random
import uuid

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.api.rpcs import find_rpc
from kvstore.dashboard.calls.call import Call, Client, Filter
from kvstore.dashboard.calls.totals import MAX_DISTINCT, MAX_ROWS, Totals
from kvstore.pb import monitor_pb2, rpc_pb2

APP = Client("", "127.0.0.1:5000", "app.py", 7)


def get(key, end=b"", *, client=APP, seconds=0.001, code=0):
    request = rpc_pb2.RangeRequest(key=key, range_end=end).SerializeToString()
    rpc = find_rpc("KV/Range")
    return Call(
        "m", False, client, monitor_pb2.UNARY, 0, seconds, rpc, code, "", request, b"", 10, 5
    )


def report(calls, limit=MAX_ROWS):
    totals = Totals(Filter())
    for call in calls:
        totals.add(call)
    return totals.report(limit)


def groups(keys):
    return {row["keys"]: row["calls"] for row in report(get(k.encode()) for k in keys)["rows"]}


def drawn(alphabet, length):
    return lambda chance: "".join(chance.choices(alphabet, k=length))


IDS = {
    "number": lambda chance: str(chance.randrange(10**6)),
    "uuid": lambda chance: str(uuid.UUID(int=chance.getrandbits(128))),
    "hash": drawn("0123456789abcdef", 6),
    "ulid": drawn("0123456789ABCDEFGHJKMNPQRSTVWXYZ", 26),
    "name": drawn("abcdefghijklmnopqrstuvwxyz", 7),
    "address": lambda chance: f"10.0.{chance.randrange(256)}.{chance.randrange(256)}",
}


@pytest.mark.parametrize("kind", IDS)
@pytest.mark.parametrize("form", ["orders/{}", "/shop/users/{}/cart", "session:{}"])
def test_keys_that_differ_only_by_an_id_form_one_group(kind, form):
    chance = random.Random(kind + form)
    keys = [form.format(IDS[kind](chance)) for _ in range(200)]
    [(name, calls)] = (each for each in groups([*keys, "config/rate"]).items() if each[1] > 1)
    assert (name.replace("/10*", "/*"), calls) == (form.format("*"), 200)


def test_addresses_with_colons_form_one_group():
    chance = random.Random(1)
    assert groups(f"online/{chance.randbytes(6).hex(':')}" for _ in range(99)) == {"online/*": 99}


def test_a_few_names_and_a_digit_that_never_varies_stay():
    keys = ["k8s/v1/pods/1", "k8s/v1/pods/2", "config/rate", "config/mode", "job-1", "job-22"]
    assert groups(keys) == {"k8s/v1/pods/*": 2, "config/rate": 1, "config/mode": 1, "job-*": 2}


def test_the_groups_of_kube_apiserver_are_its_resources():
    resources = ["pods", "minions", "services/specs", "example.com/widgets"]
    resources += [f"kind{letter}" for letter in "abcdefghijklmnopqrstuvwxyz"]
    keys = [f"/registry/{each}/{name}" for each in resources for name in ("a", "space/b")]
    assert groups(keys) == {f"/registry/{each}/*": 2 for each in resources}


def test_the_pages_of_a_prefix_form_one_group_apart_from_its_keys():
    calls = [
        get(b"a/", b"a0"),
        get(b"a/17\0", b"a0"),
        get(b"a/1"),
        get(b"a", b"z"),
        get(b"\0", b"\0"),
    ]
    rows = {row["keys"]: row["calls"] for row in report(calls)["rows"]}
    assert rows == {"prefix a/": 2, "a/1": 1, "all keys": 1, "from a": 1}


@given(st.lists(st.text("ab1/:-", min_size=1, max_size=20), min_size=1, max_size=60))
def test_every_key_is_counted_once_in_a_group_whose_name_matches_it(keys):
    found = report(get(key.encode()) for key in keys)["rows"]
    assert sum(row["calls"] for row in found) == len(keys)
    assert sum(row["distinct_keys"] for row in found) == len(set(keys))
    assert all(any(fnmatch.fnmatch(key, row["keys"]) for row in found) for key in keys)


def test_many_short_connections_form_one_client_and_processes_stay_apart():
    clients = [Client("ann", f"10.0.0.1:{port}") for port in range(40_000, 40_050)]
    clients += [APP, APP._replace(address="127.0.0.1:5001"), APP._replace(pid=8)]
    rows = report(get(b"k", client=each) for each in clients)["rows"]
    assert {row["client"]: row["connections"] for row in rows} == {
        "ann@10.0.0.1:*": 50,
        "127.0.0.1:* app.py[7]": 2,
        "127.0.0.1:5000 app.py[8]": 1,
    }


def test_random_keys_and_clients_fill_a_bounded_table_and_no_call_is_lost():
    chance = random.Random(1)
    totals = Totals(Filter())
    for number in range(3 * MAX_ROWS):
        key = "/".join(drawn("ghijk", 1)(chance) for _ in range(chance.randrange(1, 12)))
        client = Client(f"u{chance.randrange(9)}", f"10.0.0.{chance.randrange(9)}:{number}")
        totals.add(get(key.encode(), client=client, code=number % 2))
        assert len(totals._rows) <= MAX_ROWS
    rows = totals.report(MAX_ROWS)["rows"]
    sums = [sum(row[name] for row in rows) for name in ("calls", "errors", "bytes")]
    assert sums == [3 * MAX_ROWS, 3 * MAX_ROWS // 2, 15 * 3 * MAX_ROWS]
    assert max(row["connections"] for row in rows) <= MAX_DISTINCT


@given(st.lists(st.floats(1e-6, 100), min_size=1, max_size=400))
def test_the_percentile_is_within_two_percent(times):
    [row] = report(get(b"k%d" % at, seconds=each) for at, each in enumerate(times))["rows"]
    exact = sorted(times)[math.ceil(len(times) * 99 / 100) - 1]
    assert row["p99_seconds"] == pytest.approx(exact, rel=0.0201)
    assert row["seconds"] == pytest.approx(sum(times))


def test_a_limit_keeps_the_most_frequent_row_as_well_as_the_slowest():
    calls = [get(b"slow", seconds=9), get(b"other", seconds=1), *[get(b"often", seconds=1e-5)] * 50]
    found = report(calls, limit=2)
    assert ([row["keys"] for row in found["rows"]], found["omitted_rows"]) == (["slow", "often"], 1)
