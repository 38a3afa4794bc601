"""A finding names a request on the object that differs, or on one that belongs with it."""

import json
from random import Random

from kvstore.cluster.recording.calls import Call, Hit
from kvstore.cluster.recording.key_history import KeyHistory
from kvstore.cluster.recording.records import NS_PER_S, Fault
from kvstore.cluster.recording.run import Change, Process, Reach, Recording, Role
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.testing.chaos.compare import findings
from kvstore.testing.chaos.compare.expected import Expected
from kvstore.testing.chaos.compare.state import Reader

NAMES = ["w", *(f"w-{number}" for number in (1, 2, 10, 11, 12))]
"""Some begin with others."""


def pair(kind, name, revision=1, **fields):
    manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "uid": name}, **fields}
    manifest["metadata"]["namespace"] = "default"
    key = f"/registry/{kind.lower()}s/default/{name}".encode()
    return KeyValue(key=key, value=json.dumps(manifest).encode(), mod_revision=revision)


def explain(expected, actual, order, deleted="", continued=False, code="500"):
    """Each Widget's child fails to be created in the second of its place in `order`."""
    changes = [Change.of(0, pair("Widget", n, r), deleted=False) for r, n in enumerate(NAMES, 1)]
    stores = [Call(0, 0, "Txn", revision=change.revision) for change in changes]
    if deleted:
        changes.append(Change.of(21 * NS_PER_S, pair("Widget", deleted, 99), deleted=True))
    calls = []
    for second, name in enumerate(order, 1):
        time, path = second * NS_PER_S, f"/api/v1/namespaces/default/childs/{name}-child".encode()
        calls.append(Call(time, time, "create", path, code=code, hits=(Hit(time, "fail"),)))
    if continued:
        calls.append(Call(9 * NS_PER_S, 9 * NS_PER_S, "create", calls[-1].key))
    faults = [Fault("fail", [], 0, 10 * NS_PER_S, effect=1)]
    faults.append(Fault("cut-copy", ["program"], 20 * NS_PER_S, 30 * NS_PER_S, effect=1))
    recording = Recording(
        processes=[Process("program", calls), Process("kube-apiserver", stores, role=Role.SERVER)],
        changes=changes,
        faults=faults,
        reach={fault.name: Reach.CALLS for fault in faults},
        end=40 * NS_PER_S,
    )
    references = Expected([Reader().state(expected)] * 2)
    differences = references.differences(Reader().state(actual))
    [found] = findings.found(differences, recording, KeyHistory(recording.processes, changes))
    return found.first


def test_an_unfinished_object_is_tied_to_the_failed_request_for_its_own_child():
    for seed in range(20):
        random = Random(seed)
        order, name = random.sample(NAMES, len(NAMES)), random.choice(NAMES)
        finding = explain([pair("Widget", name, status="done")], [pair("Widget", name)], order)
        assert f"create /api/v1/namespaces/default/childs/{name}-child of" in finding.text, seed
        assert (finding.fault.name, finding.time) == ("fail", (order.index(name) + 1) * NS_PER_S)


def test_a_leak_is_tied_to_the_deletion_that_the_program_has_missed():
    finding = explain([], [pair("Child", "w-1-child")], NAMES, deleted="w-1")
    assert finding.text == (
        "The Child default/w-1-child is left over. The Widget default/w-1"
        " was deleted at 21.0 s, after cut-copy program at 20.0 s. That cause is a guess."
    )


def test_work_that_went_on_is_tied_to_its_first_error_and_other_work_to_its_last():
    for continued, second in ((True, 1), (False, 3)):
        finding = explain([pair("Other", "w-1-other")], [], ["w-1"] * 3, continued=continued)
        assert finding.time == second * NS_PER_S


def test_a_429_is_blamed_only_if_its_request_never_succeeded():
    for continued in (False, True):
        finding = explain(
            [pair("Other", "w-1-other")], [], ["w-1"], continued=continued, code="429"
        )
        assert ("ended with 429" in finding.text) != continued
