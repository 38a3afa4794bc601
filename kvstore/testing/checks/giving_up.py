"""Recognises a process that ends because its first call has failed. That is not a bug.

Such a process has completed no work and has reported its failure, so it can be started again.
"""

from collections.abc import Sequence
from typing import Final

from kvstore.cluster.recording.calls import OK, VERBS, Call
from kvstore.testing.checks.absence import PROBES

NO_WORK: Final = (*PROBES, "Authenticate")
"""The methods that a client library calls by itself."""


def gives_up(calls: Sequence[Call]) -> bool:
    """Return whether a fault has failed one of a process's calls, and none has succeeded."""
    # The method of a plain HTTP request, such as /version, is its path.
    work = (call for call in calls if call.method not in NO_WORK and call.method[:1] != "/")
    return is_hit(calls) and not any(map(has_succeeded, work))


def is_hit(calls: Sequence[Call]) -> bool:
    return any(call.failed and call.hits for call in calls)


def has_succeeded(call: Call) -> bool:
    if call.watches:
        return any(watch.first for watch in call.watches)
    # A 404 from kube-apiserver is a valid result, but from etcd it means an unknown path.
    return call.code == OK or bool(call.heard) or (call.method in VERBS and call.answered)
