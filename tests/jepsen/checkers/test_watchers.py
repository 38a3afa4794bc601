"""Watches of every form are accepted if they are right, and each way to be wrong has its name."""

from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from jepsen.checkers import watchers
from jepsen.checkers.compactions import FOREVER, Compaction, compactions
from jepsen.checkers.excuses import skipped_rules
from jepsen.history import Op, Outcome
from jepsen.rounds.client import Connection, Failed
from jepsen.rounds.recorder import Recorder
from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import run
from jepsen.workloads.kube import Kube
from jepsen.workloads.watch import Watch
from jepsen.workloads.watch_stream import WatchStream
from jepsen.workloads.watchers import Watchers
from kvstore.cluster.recording.records import Fault
from kvstore.pb.rpc_pb2 import ResponseHeader, WatchCreateRequest, WatchResponse

WRITES = [Op(0, "watchers", "put", "b", f"v{r}", r, r, Outcome.OK, None, r) for r in range(2, 9)]
COMPACTIONS = [Compaction(4, time=50), Compaction(7, time=200)]


def put(revision: int, *, prev_kv: bool = True) -> list[Any]:
    previous = f"v{revision - 1}" if prev_kv and revision > 2 else None
    return [revision, [[revision, "PUT", "b", f"v{revision}", revision - 1, 2, previous]]]


@pytest.mark.parametrize(
    ("start", "responses", "details", "kind"),
    [
        (4, [put(4), put(5), [5, []]], {}, ""),
        (4, [put(5)], {}, "event lost at the compact revision"),
        (3, [put(4)], {}, "event lost while catching up"),
        (5, [put(5), put(7)], {}, "lost event"),
        (0, [put(7)], {}, "lost event"),
        (0, [put(7)], {"slow": True}, "event lost by a slow reader"),
        (3, [[5, []]], {}, "progress ahead of events"),
        (3, [[5, []]], {"filters": ["PUT"]}, ""),
        (3, [[5, []]], {"end": "b"}, ""),
        (3, [put(3)], {"filters": ["PUT"]}, "filter ignored"),
        (3, [put(3)], {"end": "b"}, "event of another range"),
        (99, [put(3), put(4)], {}, "event before the start"),
        (0, [put(5)], {}, ""),
        (0, [put(5)], {"is_kvstore": True}, "event before the start"),
        (3, [put(3)], {"prev_kv": False}, "prev_kv not asked for"),
        (5, [put(5, prev_kv=False)], {"prev_kv": False}, ""),
        (5, [put(5, prev_kv=False)], {"is_kvstore": True}, "prev_kv missing"),
        (6, [put(6, prev_kv=False)], {}, "prev_kv missing"),
        (5, [put(5), put(6, prev_kv=False)], {}, "prev_kv missing"),
        (5, [put(5), put(6, prev_kv=False)], {"cancel_sent": 20, "times": [15, 21]}, ""),
        (5, [put(5), put(6, prev_kv=False)], {"cancel_sent": 20, "times": [15, 19]},
         "prev_kv missing"),
        (4, [put(4, prev_kv=False)], {"times": [50], "is_kvstore": True}, ""),
        (4, [put(4, prev_kv=False)], {"times": [49], "is_kvstore": True}, "prev_kv missing"),
        (3, [], {"compact_revision": 4}, ""),
        (2, [], {"compact_revision": 3}, "compaction out of nowhere"),
        (2, [], {"compact_revision": 7}, "compaction out of nowhere"),
        (4, [], {"compact_revision": 4}, "watch cancelled needlessly"),
        (3, [put(3)], {"compact_revision": 4}, "watch cancelled needlessly"),
        (2, [[5, []]], {"compact_revision": 4, "end": "b"}, ""),
        (2, [[5, []]], {"compact_revision": 4, "end": "b", "is_kvstore": True},
         "watch cancelled needlessly"),
        (0, [], {"compact_revision": 4, "is_kvstore": True}, "watch cancelled needlessly"),
        (3, [], {"compact_revision": 0, "cancel_sent": 20}, ""),
        (3, [], {"compact_revision": 0}, "watch cancelled without cause"),
        (3, [], {"refusal": ""}, "watch refused"),
        (-1, [], {}, ""),
        (-1, [], {"is_kvstore": True, "refusal": "compacted"}, ""),
        (-1, [], {"is_kvstore": True}, "negative revision accepted"),
        (3, [], {"awaited": 8}, "watch fell silent"),
        (3, [], {"awaited": 8, "slow": True}, "slow watch fell silent"),
    ],
)  # fmt: skip
def test_a_watch_is_judged_by_what_it_asked_for(
    start: int, responses: list[Any], details: dict[str, Any], kind: str
) -> None:
    value = [start, {"end": "c", "created": 5, "is_kvstore": False, **details}]
    watch = Op(1, "watchers", "watch", "a", value, 10, 100, Outcome.INFO, responses)
    verdict = watchers.check([*WRITES, watch], compactions=COMPACTIONS)
    assert [finding.kind for finding in verdict.findings] == [kind] * bool(kind)
    assert bool(skipped_rules([watch])) != value[1]["is_kvstore"]


def test_compactions_of_clients_count_unless_they_certainly_failed() -> None:
    ops = [Op(0, "any", "compact", "", 5 + n, n, 9, outcome) for n, outcome in enumerate(Outcome)]
    assert compactions(ops) == [Compaction(5, 0), Compaction(7, 2)]


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        (Fault("compact", ["m0"], 3, 4, "at 2"), Compaction(2, 3, exact=False)),
        (Fault("compact", [], 9, 9, "at 2"), Compaction(2, 0, exact=False)),
        (Fault("compact", ["m0"], 3, 4, ""), Compaction(5, 3, exact=False)),
        (Fault("compact", [], 3, 3, ""), Compaction(FOREVER, 3, exact=False)),
    ],
)
def test_a_fault_excuses_what_it_may_have_compacted(fault: Fault, expected: Compaction) -> None:
    assert compactions([*WRITES, fault]) == [expected]


def test_progress_of_a_stream_counts_only_for_created_watches_that_nobody_cancels() -> None:
    recorder = Recorder()
    stream = WatchStream(Watchers(recorder, Random(0)), Connection("m0", Mock()))
    for key in (b"a", b"b", b"c"):
        stream.create(WatchCreateRequest(key=key))
    stream.take(WatchResponse(watch_id=0, created=True))
    stream.take(WatchResponse(watch_id=1, created=True))
    stream.cancel(1)
    stream.take(WatchResponse(watch_id=-1, header=ResponseHeader(revision=7)))
    stream.take(WatchResponse(watch_id=2, created=True))
    stream.close()
    assert {op.key: op.result for op in recorder.ops()} == {"a": [[7, []]], "b": [], "c": []}


@pytest.mark.parametrize("created", [False, True])
def test_a_response_for_no_watch_is_a_finding(created: bool) -> None:
    workload = Watchers(Recorder(), Random(0))
    WatchStream(workload, Connection("m0", Mock())).take(WatchResponse(created=created))
    (verdict,) = workload.judge(workload.recorder.ops())
    assert [finding.kind for finding in verdict.findings] == ["response for no watch"]


def test_a_watch_that_was_never_created_is_recorded_and_must_still_catch_up() -> None:
    workload = Watch(Recorder(), Random(0))
    with WatchStream(workload, Connection("m0", Mock())).only(WatchCreateRequest(key=b"watch/")):
        raise Failed(Outcome.FAIL, "UNAVAILABLE: no leader")
    (watch,) = workload.recorder.ops()
    assert watch.error == "UNAVAILABLE: no leader"
    last = Op(-1, "watch", "put", "watch/~last", "", 1, 2, Outcome.OK, None, 9)
    (verdict,) = workload.judge([watch, last])
    assert [finding.kind for finding in verdict.findings] == ["watch fell silent"]


@pytest.mark.parametrize(("kind", "f"), [(Watch, "watch"), (Kube, "watch_cache")])
def test_a_response_for_another_watch_is_a_finding_in_every_workload(kind: Any, f: str) -> None:
    workload = kind(Recorder(), Random(0))
    stream = WatchStream(workload, Connection("m0", Mock()), f=f)
    with stream.only(WatchCreateRequest(key=b"a", start_revision=2)):
        stream.take(WatchResponse(watch_id=0, created=True))
        stream.take(WatchResponse(watch_id=7))
    listed = Op(1, "kube", "list", "b", [10], 0, 0, Outcome.OK, [], 1)
    (verdict,) = workload.judge([listed, *workload.recorder.ops()])
    assert "response for no watch" in [finding.kind for finding in verdict.findings]


@pytest.mark.medium
def test_the_watches_of_a_simulated_cluster_are_accepted() -> None:
    plan = Plan(3, members=3, clients=3, transactors=0, watchers=0, workload="watchers", chaos_s=10)
    counts = run(plan).counts
    assert counts["watchers succeeded"] > 20
    assert counts["filtered watch"]
    assert "history not judged: watchers" not in counts
