"""Long lists come in bounded pages that add up to the truth."""

import random
from collections import Counter

from kvstore.client import Put
from kvstore.client.values import decode
from kvstore.dashboard import history, keys, leases


def put_all(client, names):
    names = sorted(names)
    for start in range(0, len(names), 100):
        client.txn(then=[Put(name, "v") for name in names[start : start + 100]])


def all_rows(ui, name, **fields):
    rows, cursor = [], {}
    while True:
        response = ui.call(name, **fields, **cursor)
        assert len(response["rows"]) < 2 * keys.ROWS
        rows += response["rows"]
        if response["cursor"] is None:
            return rows
        cursor = {"cursor": response["cursor"]}


def test_the_tree_and_the_search_agree_with_a_model(ui, client):
    generator = random.Random(1)
    parts = [b"a", b"B", b"/", b"/", b"0", b".", b"\0", b"\xff", "é".encode()]
    names = {b"".join(generator.choices(parts, k=generator.randint(1, 7))) for _ in range(4000)}
    put_all(client, names)
    for prefix in (b"", b"/", b"a", b"a/", b"\xff", b"\0", b"none"):
        under = sorted(name for name in names if name.startswith(prefix))
        paths = Counter(prefix + b"".join(n[len(prefix) :].partition(b"/")[:2]) for n in under)
        expected = [
            (decode(path, ""), count if path[len(prefix) :].endswith(b"/") else None)
            for path, count in paths.items()
        ]
        rows = all_rows(ui, "children", prefix=decode(prefix, ""))
        assert [(row["key"], row.get("count")) for row in rows] == expected
        rows = all_rows(ui, "search", prefix=decode(prefix, ""), text="b/")
        assert [row["key"] for row in rows] == [decode(n, "") for n in under if b"B/" in n]


def test_history_crosses_deletions_and_ends_at_the_compaction(ui, client):
    generator, expected, version = random.Random(2), [], 0
    for number in range(5 * history.VERSIONS):
        version = 0 if version and generator.random() < 0.3 else version + 1
        response = client.put("key", str(number)) if version else client.delete("key")
        expected.insert(0, (response.header.revision, version))
        client.put("other", "")

    def listed():
        return [(row["revision"], row["version"]) for row in all_rows(ui, "versions", key="key")]

    assert listed() == expected
    index = next(i for i, (_, version) in enumerate(expected) if i > 30 and version)
    boundary = expected[index][0] + 1
    client.compact(boundary)
    assert listed() == expected[: index + 1]
    refusal = ui.call("key", 410, key="key", revision=boundary - 1)
    assert refusal["view"]["oldest"] == boundary


def test_the_latest_deleted_keys_are_listed_and_a_search_finds_the_others(ui, client):
    put_all(client, [f"k{number:04}" for number in range(2 * history.MAX_DELETED_KEYS)])
    client.delete("k", prefix=True)
    client.put("k0999", "again")
    response = ui.call("deleted")
    assert not response["complete"] and len(response["rows"]) == history.MAX_DELETED_KEYS - 1
    assert response["rows"][0]["key"] == "k0998"
    response = ui.call("deleted", text="K0001")
    assert response["complete"] and [row["key"] for row in response["rows"]] == ["k0001"]


def test_a_write_must_name_the_revision_that_it_replaces(ui, client):
    revision = client.put("key", "theirs").header.revision
    ui.call("put", 400, key="key", value="mine")
    for expected in (0, revision - 1):
        assert ui.call("put", 409, key="key", value="", expected=expected)["entry"]["size"] == 6
        ui.call("delete", 409, key="key", expected=expected)
    ui.call("delete-prefix", 400, prefix="", counted_at=revision)
    assert "too large" in ui.call("put", 400, key="big", value="x" * 1_700_000, expected=0)["error"]
    ui.call("put", key="big", value="\udcff" * 1_500_000, expected=0)
    assert (client.value("key"), client.value(b"big")) == ("theirs", b"\xff" * 1_500_000)
    big = client.entry(b"big").mod_revision
    ui.call("put", key="big", value="x" * 1_500_000, expected=big, seen="\udcff" * 1_500_000)


def test_leases_come_in_pages(ui, client):
    ids = {f"{client.lease(600).id:x}" for _ in range(leases.PAGE + 5)}
    pages = [ui.call("leases", offset=offset)["leases"] for offset in (0, 10 * leases.PAGE)]
    assert [len(page) for page in pages] == [leases.PAGE, 5]
    assert {lease["id"] for page in pages for lease in page} == ids


def test_a_small_change_in_a_long_value_is_found(ui):
    lines = [str(number) for number in range(100_000)]
    new = [*lines[:50_000], "new", *lines[50_001:]]
    response = ui.call("diff", old="\n".join(lines), new="\n".join(new))
    assert response["complete"] and len(response["lines"]) < 10
    assert [line for line in response["lines"] if line[0] in "+-"] == [["-", "50000"], ["+", "new"]]
    assert not ui.call("diff", old="\n".join(lines), new="\n".join(lines[::-1]))["complete"]


def test_a_lock_is_held_by_its_oldest_key_whatever_its_lease(ui, client):
    other, waiter = client.lease(600), client.lease(600)
    client.put("job/1a")
    client.put("job/2b", lease=other)
    client.put(f"job/{waiter.id:x}", lease=waiter)
    (lock,) = ui.call("leases")["locks"]
    assert [entry["lease"] for entry in lock["queue"]] == [None, f"{other.id:x}", f"{waiter.id:x}"]
