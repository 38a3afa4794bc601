"""The kinds of faults that cause an incident, and then make the recovery from it fail for a while.

They are kinds of their own, so that a fault that a user has named keeps its meaning, and a step
says whether its recovery failed. The simulation needs none by default, since its faults overlap.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from kvstore.cluster.base import call_proxy
from kvstore.cluster.faults.injection import Injection
from kvstore.cluster.proxies.rpcs.activity import Need
from kvstore.cluster.proxies.rpcs.refusal import RECOVERING, Refusal
from kvstore.nemesis.faults import basic
from kvstore.nemesis.kind import Kind, Mix, Requires
from kvstore.nemesis.scene import Scene, Script, Wait

NOTICE_S: Final = 4.0
"""Longest wait for a program to begin its recovery. Many sleep for a second or two first."""
RENEWAL_S: Final = 20.0
"""Maximum extra wait for a program that notices an expired lease only at its next renewal."""
RECOVERY_S: Final = 8.0
"""Longest time for which the steps of a recovery are refused, once it has begun."""


def _with_failing_recovery(
    incident: Kind,
    recovery_method: str,
    *,
    name: str = "",
    refused: frozenset[str] = RECOVERING,
    # Go's client repeats a read after the other temporary errors, so its caller would see none.
    error: str = "too-many-requests",
) -> Kind:
    """Derive a kind from `incident` that also refuses the program's recovery calls.

    Recovery begins with the first call of `recovery_method`, or with the incident if that is "".
    """

    def script(scene: Scene) -> Script:
        refusal = Refusal(refused, error)

        def on_incident(has_happened: Callable[[], object]) -> None:
            refusal.has_begun = has_happened

        remove_rule = call_proxy(scene.cluster).add(refusal)
        scene.on_incident = on_incident
        try:
            yield from _run_and_heal(incident.script(scene))
            if refusal.has_begun():
                renewal_s = 0.0
                if incident.needs is Need.LEASE:
                    # Clients renew a lease after a third or a half of its TTL.
                    renewal_s = min(scene.activity.ttl_s / 2, RENEWAL_S)
                yield Wait(
                    NOTICE_S + renewal_s,
                    lambda: not recovery_method or recovery_method in refusal.tried,
                )
                yield Wait(RECOVERY_S, lambda: refusal.is_overcome)
        finally:
            remove_rule()

    return replace(
        incident,
        name=name or f"{incident.name}+fail",
        meaning=f"Inject {incident.name}, then fail each step of the program's recovery for 2 s.",
        script=script,
        mixes=Mix.PROGRAM,
        requires=Requires.PROXY,
        method=None,
        after=incident.after or incident.name,
    )


def _run_and_heal(script: Script) -> Script:
    """Run a script, and heal its injection without waiting for the driver."""
    injection = None
    for yielded in script:
        injection = yielded if isinstance(yielded, Injection) else injection
        yield yielded
    if injection is not None:
        injection.heal()


fail_reload = _with_failing_recovery(basic.compact_watch, "Watch", name="fail-reload")
# Only a stopping member refuses new watches, so they are refused after a cut but not a compaction.
after_cut = _with_failing_recovery(
    basic.cut_watch, "Watch", refused=RECOVERING | {"Watch"}, error="stopped"
)
after_expiry = _with_failing_recovery(basic.expire_lease, "LeaseGrant")
after_logout = _with_failing_recovery(basic.expire_tokens, "Authenticate")
after_release = _with_failing_recovery(basic.fail_release, "")
KINDS: Final = (fail_reload, after_cut, after_expiry, after_logout, after_release)
