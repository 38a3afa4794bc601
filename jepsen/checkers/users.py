"""Check that revoked access stays revoked, and that other access keeps working (AUT-14..26).

Workload ``users``, key: a guest's name. A guest has *rights*, such as to read a key or to use a
password. Each is granted before its first use, and never again after its revocation.

    f        value                                   result
    add                                              the guest is created
    revoke   [the RPC, the rights that it ends]
    use      [the request, the rights that it needs] `SERVED`, `DENIED` or `STALE`
    login    the same

`STALE` asks the client to log in again, which a member may do at any time, but not for ever: after
the last fault and change, the client `AFTER_LOGIN` tries new tokens. The clients of the other
workloads may use every key, and their password never changes.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity
from kvstore.text.words import duration

USERS: Final = "users"
SERVED = "served"
DENIED = "denied"
STALE = "stale token"
REVOKED_WORKS: Final = "revoked access works"
VALID_DENIED: Final = "valid access denied"
AFTER_LOGIN: Final = -2
LAST_LOGINS: Final = 3
"""New tokens for each member. A delayed change of users may still outdate one."""
DENIALS: Final = (
    "permission denied",
    "invalid user ID or password",
    "user name is empty",
    "authentication is not enabled",
)
"""Endings of the errors that a new login does not mend."""


def check_users(ops: Sequence[Op]) -> Verdict:
    revocations: dict[str, list[Op]] = defaultdict(list)
    for op in ops:
        if op.workload == USERS and op.f == "revoke" and op.outcome is not Outcome.FAIL:
            revocations[op.key].append(op)
    findings = Findings()
    seen = Counter[str]()
    for op in ops:
        if op.error.endswith(DENIALS):
            text = f"a client of {op.workload} got {op.error}"
            findings.append(Finding(VALID_DENIED, text, [op]))
        if op.workload != USERS or op.f not in ("use", "login") or op.outcome is not Outcome.OK:
            continue
        request, rights = op.value
        relevant = [each for each in revocations[op.key] if {*each.value[1]} & {*rights}]
        earlier = [each for each in relevant if each.outcome is Outcome.OK and each.end < op.start]
        if earlier:
            if op.f == "use" and op.result != STALE:
                seen["revoked"] += 1
            if op.result == SERVED:
                findings.append(_served_after(earlier[0], op))
        elif all(op.end < each.start for each in relevant) and op.result != STALE:
            if op.f == "use":
                seen["valid"] += 1
            if op.result == DENIED:
                text = f"{op.key}'s {request} was denied, although nobody had revoked that right"
                findings.append(Finding(VALID_DENIED, text, [op]))
    findings += _check_new_tokens(ops)
    if not findings and (untried := [kind for kind in ("revoked", "valid") if not seen[kind]]):
        note = f"no use of a {' or '.join(untried)} right was answered"
        return Verdict(USERS, Validity.UNKNOWN, seen.total(), note=note)
    return findings.verdict(USERS, seen.total())


def _served_after(revocation: Op, use: Op) -> Finding:
    rpc, ended = revocation.value
    request, needed = use.value
    right = next(right for right in needed if right in ended)
    text = f"{use.key}'s {request} began {duration(use.start - revocation.end)} after {rpc} had"
    return Finding(REVOKED_WORKS, f"{text} ended its right {right!r}", [revocation, use])


def _check_new_tokens(ops: Sequence[Op]) -> Iterator[Finding]:
    refused: dict[str, list[Op]] = defaultdict(list)
    for op in ops:
        if op.workload == USERS and op.client == AFTER_LOGIN and op.result == STALE:
            refused[op.member].append(op)
    for uses in refused.values():
        if len(uses) >= LAST_LOGINS:
            yield Finding(
                VALID_DENIED, "the member refused each token that it had just issued", uses
            )
