"""Builds recordings of requests to kube-apiserver. Times are seconds."""

from dataclasses import replace

from kvstore.cluster.recording.calls import OK, Call, Hit
from kvstore.cluster.recording.records import Fault
from kvstore.cluster.recording.run import Process, Reach, Recording, Role

S = 10**9
LEASE_S = 10
OBJECTS = "/api/v1/namespaces/default/"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/default/leases/"
REACH = {
    "pause-holder": Reach.PROCESSES,
    "kill-apiserver": Reach.CONNECTIONS,
    "partition": Reach.MEMBERS,
}


def write(at_s, path="secrets/child", method="update", code=OK, hit="", **fields):
    """Its revision follows from its time. It has none if it fails, unless `fields` say so."""
    time = round(at_s * S)
    key = (path if path.startswith("/") else OBJECTS + path).encode()
    fields = {"revision": (time // 1000 + 1) * (code == OK and method != "get"), **fields}
    hits = (Hit(time, hit),) if hit else ()
    return Call(time, time, method, key, "kube-apiserver", code, hits=hits, **fields)


def renewal(at_s, holder, lease="leader", ttl=LEASE_S, **fields):
    return write(at_s, lease if "/" in lease else LEASES + lease, holder=holder, ttl=ttl, **fields)


def renewals(from_s, until_s, holder, lease="leader"):
    return [renewal(at_s, holder, lease) for at_s in range(from_s, until_s + 1, 2)]


def lost(call):
    """Return a call whose answer was lost."""
    return replace(call, code="504 Gateway Timeout", hits=(Hit(call.end, "lose-answer"),))


def fault(name, start_s, end_s, *targets):
    return Fault(name, list(targets), round(start_s * S), round(end_s * S), effect=1)


def recording(*copies, faults=(), exits=(), others=(), end_s=200):
    """Each copy is a list of calls. `exits` are those of the first."""
    processes = [
        Process(f"copy {n}", sorted(calls, key=lambda call: call.start), exits=exits * (n == 1))
        for n, calls in enumerate(copies, 1)
    ]
    return Recording(
        processes=[*processes, *others, Process("kube-apiserver", role=Role.SERVER)],
        faults=faults,
        reach={each.name: REACH.get(each.name, Reach.CALLS) for each in faults},
        healing=max((each.end for each in faults), default=0),
        end=round(end_s * S),
    )
