"""The environment of every process that the fixtures, chaos and ``kvstore local`` start.

The caller's variables may describe a real cluster, as they do in its pods. A member that inherited
``ETCD_JOIN`` would join that cluster, and a fixture would then empty it.
"""

import os
from collections.abc import Mapping
from typing import Final

from kvstore.cluster.processes.no_proxy import exemptions

_TUNING_FLAGS: Final = frozenset(
    (
        "HEARTBEAT_INTERVAL",
        "ELECTION_TIMEOUT",
        "INITIAL_ELECTION_TICK_ADVANCE",
        "PRE_VOTE",
        "RAFT_READ_TIMEOUT",
        "RAFT_WRITE_TIMEOUT",
        "STRICT_RECONFIG_CHECK",
        "MAX_LEARNERS",
        "SNAPSHOT_COUNT",
        "SNAPSHOT_CATCHUP_ENTRIES",
        "MAX_SNAPSHOTS",
        "MAX_WALS",
        "QUOTA_BACKEND_BYTES",
        "BACKEND_BATCH_INTERVAL",
        "BACKEND_BATCH_LIMIT",
        "BACKEND_BBOLT_FREELIST_TYPE",
        "MEMORY_MLOCK",
        "AUTO_COMPACTION_MODE",
        "AUTO_COMPACTION_RETENTION",
        "COMPACTION_BATCH_LIMIT",
        "COMPACTION_SLEEP_INTERVAL",
        "AUTO_DEFRAG",
        "BOOTSTRAP_DEFRAG_THRESHOLD_MEGABYTES",
        "MAX_TXN_OPS",
        "MAX_TXN_KEYS",
        "MAX_REQUEST_BYTES",
        "MAX_CONCURRENT_STREAMS",
        "GRPC_KEEPALIVE_MIN_TIME",
        "GRPC_KEEPALIVE_INTERVAL",
        "GRPC_KEEPALIVE_TIMEOUT",
        "WATCH_PROGRESS_NOTIFY_INTERVAL",
        "ENABLE_GRPC_GATEWAY",
        "ENABLE_V2",
        "ENABLE_PPROF",
        "BCRYPT_COST",
        "AUTH_TOKEN_TTL",
        "SELF_SIGNED_CERT_VALIDITY",
        "CIPHER_SUITES",
        "TLS_MIN_VERSION",
        "TLS_MAX_VERSION",
        "LOGGER",
        "LOG_LEVEL",
        "LOG_FORMAT",
        "LOG_PACKAGE_LEVELS",
        "DEBUG",
        "METRICS",
        "WARNING_APPLY_DURATION",
        "WARNING_UNARY_REQUEST_DURATION",
        "DOWNGRADE_CHECK_TIME",
        "CORRUPT_CHECK_TIME",
        "COMPACT_HASH_CHECK_TIME",
        "COMPACT_HASH_CHECK_ENABLED",
        "FEATURE_GATES",
        "INITIAL_CORRUPT_CHECK",
        "STOP_GRPC_SERVICE_ON_DEFRAG",
        "ENABLE_LEASE_CHECKPOINT",
        "ENABLE_LEASE_CHECKPOINT_PERSIST",
        "TXN_MODE_WRITE_WITH_SHARED_BUFFER",
    )
)
"""Flags whose ETCD_* variables a member inherits. None names a file, address, peer or identity."""
_NEEDED_TO_START: Final = ("ETCD_UNSUPPORTED_ARCH", "ETCD_BIN", "KVSTORE_BIN")
"""Other variables that a member inherits. Wrapper scripts find their server through *_BIN."""
_SETTING_PREFIXES: Final = (
    "ETCD_",
    "ETCDCTL_",
    "ETCDUTL_",
    "KVSTORE_",
    "KUBERNETES_",
    "KUBECONFIG",
    "NOTIFY_SOCKET",
)
"""Prefixes of the variables that our servers and tools read."""

_CONFLICTING: Final = {
    "ETCDCTL_ENDPOINTS": (
        "ETCDCTL_DISCOVERY_SRV",
        "ETCDCTL_DISCOVERY_SRV_NAME",
        "ETCDCTL_INSECURE_TRANSPORT",
        "ETCDCTL_USER",
        "ETCDCTL_PASSWORD",
        "ETCDCTL_AUTH_JWT_TOKEN",
        "ETCDCTL_CACERT",
        "ETCDCTL_CERT",
        "ETCDCTL_KEY",
    ),
    # Many controllers prefer the cluster of the pod that they run in.
    "KUBECONFIG": ("KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT", "KUBERNETES_MASTER"),
}
"""For each variable that we set, the inherited ones to drop: they name another cluster or user."""


def child_environment(
    given: Mapping[str, str] | None = None, *, under_test: bool = False
) -> dict[str, str]:
    """Return a child's environment: `given`, plus the variables that it may safely inherit.

    Servers and tools inherit only the settings in an allowlist, so a new flag cannot leak in.

    Args:
        under_test: the child is the user's program, which may have settings of its own with any
            name. It inherits all variables except those that conflict with `given`.
    """
    given = given or {}
    if under_test:
        withheld = conflicting(given)
    else:
        withheld = {name for name in os.environ if not _is_harmless(name)}
    inherited = {name: text for name, text in os.environ.items() if name not in withheld}
    return inherited | exemptions(inherited) | dict(given)


def conflicting(given: Mapping[str, str]) -> set[str]:
    """Return the variables that would send a program to another cluster than `given` does."""
    return {other for name in given for other in _CONFLICTING.get(name, ())}


def is_tuning(variable: str) -> bool:
    """Return whether a member's flag, spelt as a variable, only tunes the member."""
    return variable.removeprefix("ETCD_").removeprefix("EXPERIMENTAL_") in _TUNING_FLAGS


def _is_harmless(name: str) -> bool:
    return is_tuning(name) or name in _NEEDED_TO_START or not name.startswith(_SETTING_PREFIXES)
