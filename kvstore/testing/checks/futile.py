"""Finds the requests to kube-apiserver that never worked. They point to a mistake in the set-up.

An operator that cannot write does nothing that a fault could spoil, so its run proves nothing.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from kvstore.cluster.recording.calls import OPEN, VERBS, WRITE_VERBS, Call
from kvstore.cluster.recording.causes import Causes
from kvstore.cluster.recording.run import Recording, Role
from kvstore.testing.checks import terms, writes
from kvstore.text.words import count, printable

_INVALID: Final = "compare the object with its definition and the admission policies in --apply"
_ADVICE: Final = {
    "400": _INVALID,
    "401": "use the token in KUBECONFIG",
    "403": "check its RBAC rules, and the quotas and admission policies in --apply",
    "404": "check that --apply has the namespace, the CustomResourceDefinition and the object",
    "409": "read the object again before each try",
    "422": _INVALID,
    "500": "if --apply has a webhook that nobody serves, leave its configuration out",
}
_IN_CONTAINERS: Final = ("pods/exec", "pods/attach", "pods/log", "pods/portforward", "pods/proxy")
_OWN_MISTAKES: Final = ("400", "401", "403", "404", "405", "413", "415", "422")
"""The HTTP statuses that no fault causes."""
_RACES: Final = ("404", "409")
_REPEATS: Final = 3
"""How many 404 or 409 failures it takes to report a request. Fewer may just be lost races."""


def never_wrote(recording: Recording) -> str:
    """Return a reason for the verdict if all of the program's writes failed, or else ""."""
    calls = _requests(recording)
    leases = terms.leases(calls)
    tries = [call for call in calls if writes.is_work(call, leases)]
    # An operator that cannot write its Lease never gets as far as its work.
    election = (c for c in calls if c.method in WRITE_VERBS and writes.is_on_lease(c, leases))
    judged = tries or list(election)
    if not judged or any(map(writes.was_accepted, judged)):
        return ""
    if failures := _not_caused_by_faults(Causes(recording), judged):
        return f"it never managed a write: {_commonest(failures)}"
    # Only a refusal proves that a write was not applied.
    if tries and all(call.refused for call in tries) and not _has_passed(recording):
        return (
            f"it never managed a write: faults refused its {count(len(tries), 'write')}, such as"
            f" {_kind(tries[-1])}, and it did not try again; pass --check if it need not"
        )
    return ""


def failing_kinds(recording: Recording) -> Iterator[str]:
    """Yield a message for each kind of request that always failed, and not because of a fault."""
    by_kind: dict[str, list[Call]] = defaultdict(list)
    for call in _requests(recording):
        if call.method != "watch":  # a watch ends with an error even if it has worked
            by_kind[writes.kind(call)].append(call)
    causes = Causes(recording)
    for calls in by_kind.values():
        if not any(writes.was_accepted(call) or _is_expected(call) for call in calls):
            failures = _not_caused_by_faults(causes, calls)
            if len(failures) >= _REPEATS or any(c.code[:3] not in _RACES for c in failures):
                yield _commonest(failures)


def _requests(recording: Recording) -> list[Call]:
    """Return the program's finished requests, or none if the recording is incomplete."""
    if recording.whole_from:
        return []
    copies = (p for p in recording.processes if p.role in (Role.PROGRAM, Role.SHARED))
    calls = (call for copy in copies for call in copy.calls if call.method in VERBS)
    return [call for call in calls if call.code != OPEN or writes.was_accepted(call)]


def _is_expected(call: Call) -> bool:
    """Return whether an error only says that an object exists already, or is missing."""
    return (call.method, call.code[:3]) in (("create", "409"), ("delete", "404"), ("get", "404"))


def _not_caused_by_faults(causes: Causes, calls: Sequence[Call]) -> list[Call]:
    """Return the calls that kube-apiserver turned down for a reason other than a fault."""

    def is_provoked(call: Call) -> bool:
        if call.code.startswith(_OWN_MISTAKES):
            return False
        unmarked = replace(call, hits=())  # a delay does not change a response
        return call.refused or causes.of_call(unmarked, call.end) is not None

    statuses = (call for call in calls if call.code[:3].isdigit())
    return [call for call in statuses if not _is_expected(call) and not is_provoked(call)]


def _has_passed(recording: Recording) -> bool:
    """Return whether the program has finished its work, or has passed its check."""
    deciding = (p for p in recording.processes if p.role in (Role.PROGRAM, Role.CHECK))
    return any(end.text == "exited with code 0" for each in deciding for end in each.exits[-1:])


def _commonest(failures: Sequence[Call]) -> str:
    [((kind, code), times)] = Counter((_kind(c), c.code) for c in failures).most_common(1)
    advice = _ADVICE.get(code[:3], "its own output may have kube-apiserver's reason")
    if kind.strip('"').endswith(_IN_CONTAINERS):
        advice = "no container runs here, so the work that needs one is not tested"
    return f"{kind} failed {count(times, 'time')} with {code}; {advice}"


def _kind(call: Call) -> str:
    return f'"{printable(writes.kind(call), 100)}"'
