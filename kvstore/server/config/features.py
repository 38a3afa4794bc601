"""etcd's feature gates, and which of them have an effect here.

Gates without effect are accepted, so that scripts that set them still start the server. `INERT`
gives the reasons. The server logs the reason if such a gate is switched from its default.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

STOP_GRPC_SERVICE_ON_DEFRAG: Final = "StopGRPCServiceOnDefrag"
INITIAL_CORRUPT_CHECK: Final = "InitialCorruptCheck"
COMPACT_HASH_CHECK: Final = "CompactHashCheck"
LEASE_CHECKPOINT: Final = "LeaseCheckpoint"
LEASE_CHECKPOINT_PERSIST: Final = "LeaseCheckpointPersist"

ALPHA: Final = "alpha"
BETA: Final = "beta"
ALL: Final[Mapping[str, str]] = {"AllAlpha": ALPHA, "AllBeta": BETA}
"""Gates that set all gates of a stage, except those that are set explicitly."""


class Gate(NamedTuple):
    default: bool
    stage: str


GATES: Final[Mapping[str, Gate]] = {
    STOP_GRPC_SERVICE_ON_DEFRAG: Gate(False, ALPHA),
    INITIAL_CORRUPT_CHECK: Gate(False, ALPHA),
    COMPACT_HASH_CHECK: Gate(False, ALPHA),
    "TxnModeWriteWithSharedBuffer": Gate(True, BETA),
    # etcd leaves this off, so that recurring restarts keep an abandoned lease alive for ever.
    LEASE_CHECKPOINT: Gate(True, ALPHA),
    LEASE_CHECKPOINT_PERSIST: Gate(False, ALPHA),
    "SetMemberLocalAddr": Gate(False, ALPHA),
    "FastLeaseKeepAlive": Gate(True, BETA),
    "PriorityRequest": Gate(False, ALPHA),
}

INERT: Final[Mapping[str, str]] = {
    "TxnModeWriteWithSharedBuffer": "this server has no read buffer to share or copy",
    LEASE_CHECKPOINT_PERSIST: "checkpoints are always stored, as in a cluster of version 3.6",
    "SetMemberLocalAddr": "the system chooses the address of outgoing connections",
    "FastLeaseKeepAlive": "every renewal confirms leadership",
    "PriorityRequest": "revocations are proposed like other requests",
}
"""Gates without effect here, with the reasons."""


def enabled_gates(given: Mapping[str, bool]) -> frozenset[str]:
    """Return the names of all enabled gates, given explicit settings (for GATES and ALL)."""
    state = {name: gate.default for name, gate in GATES.items()}
    for group, stage in ALL.items():
        if group in given:
            state |= {n: given[group] for n, gate in GATES.items() if gate.stage == stage}
    state |= {name: value for name, value in given.items() if name in GATES}
    return frozenset(name for name, value in state.items() if value)


DEFAULT_GATES: Final = enabled_gates({})


def without_effect(gates: frozenset[str]) -> list[str]:
    """Return a warning for each gate that was switched from its default but has no effect."""
    return [
        f"feature gate {name} has no effect in this server: {reason}"
        for name, reason in INERT.items()
        if (name in gates) != GATES[name].default
    ]
