"""Every metric that the server exposes: its type, labels and buckets.

Three readers use this table: the exposition, the generator of docs/reference/metrics.md, and the
tests that compare it with etcd's own list. Types follow etcd even where they surprise (gauges that
end in ``_total``, counters that do not), because dashboards and recording rules depend on them.
"""

from collections.abc import Mapping
from typing import Final

from kvstore.server.client_port.calls import REQUEST_BUCKETS_S
from kvstore.server.histogram import DISK_S, FAST_S, exponential
from kvstore.server.lease.lessor import TTL_BUCKETS_S
from kvstore.server.maintenance.defrag import DURATION_BUCKETS
from kvstore.server.peer.stats import ROUND_TRIP_S, SNAPSHOT_S
from kvstore.server.scheduling.scheduler import ITERATION_BUCKETS_S
from kvstore.server.services.exposition import Spec
from kvstore.server.services.maintenance import HASH_BUCKETS_S
from kvstore.server.services.metrics import GRPC_SPECS

BACKEND_SNAPSHOT_S: Final = exponential(0.01, 2, 17)
PAUSE_MS: Final = exponential(1, 2, 13)
COMPACTION_MS: Final = exponential(100, 2, 14)

_PEERS: Final = ("Local", "Remote")


def _counter(text: str, *labels: str) -> Spec:
    return Spec("counter", text, labels)


def _gauge(text: str, *labels: str) -> Spec:
    return Spec("gauge", text, labels)


def _histogram(text: str, buckets: tuple[float, ...], *labels: str) -> Spec:
    return Spec("histogram", text, labels, buckets)


_SERVER: Final = {
    "etcd_cluster_version": _gauge("Version of the cluster.", "cluster_version"),
    "etcd_server_version": _gauge("The etcd version that clients see.", "server_version"),
    "kvstore_server_release": _gauge("Always 1. The label is kvstore's own version.", "release"),
    "etcd_server_id": _gauge("ID of this member, hexadecimal.", "server_id"),
    "etcd_server_feature_enabled": _gauge("1 for a feature gate that is on.", "name", "stage"),
    "etcd_server_has_leader": _gauge("1 if this member knows a leader, else 0."),
    "etcd_server_is_leader": _gauge("1 if this member is the leader, else 0."),
    "etcd_server_is_learner": _gauge("1 if this member is a learner, else 0."),
    "etcd_server_learner_promote_failures": _counter(
        "Failed learner promotions requested through this member.", "Reason"
    ),
    "etcd_server_learner_promote_successes": _counter(
        "Successful learner promotions requested through this member."
    ),
    "etcd_server_leader_changes_seen_total": _counter("Changes of leader seen."),
    "etcd_server_proposals_committed_total": _gauge("Index of the last committed entry."),
    "etcd_server_proposals_applied_total": _gauge("Index of the last applied entry."),
    "etcd_server_proposals_pending": _gauge("Proposals waiting to be applied."),
    "etcd_server_proposals_failed_total": _counter("Proposals that failed."),
    "etcd_server_read_indexes_failed_total": _counter("ReadIndex requests that failed."),
    "kvstore_log_lines_dropped_total": _counter(
        "Lines dropped because nobody read a pipe, terminal or journal in `--log-outputs`."
    ),
    "kvstore_loop_iteration_duration_seconds": _histogram(
        "Duration of one event loop iteration, excluding the wait for input.", ITERATION_BUCKETS_S
    ),
    "kvstore_server_history": _gauge(
        "Always 1. The label is the random identity that the cluster got when it was"
        " bootstrapped, restored or started with --force-new-cluster.",
        "history",
    ),
    "kvstore_server_first_log_index": _gauge(
        "Index of the first entry in the log. A follower that lacks earlier ones needs a snapshot."
    ),
    "kvstore_server_last_log_index": _gauge("Index of the last entry in the log."),
    "kvstore_server_last_log_term": _gauge("Term of the last entry in the log."),
    "kvstore_server_log_stalled": _gauge(
        "1 while a write of the log has lasted longer than the request timeout."
    ),
    "kvstore_server_member_waiting": _gauge(
        "1 for each member that cannot take part fully; the reason label says why.",
        "server_id",
        "reason",
    ),
    "kvstore_server_others_serve": _gauge(
        "1 while this member has no leader although other members have a quorum."
    ),
    "kvstore_reads_refused_total": _counter("Reads refused because the read queue was full."),
    "etcd_server_slow_read_indexes_total": _counter("ReadIndex requests that had to be resent."),
    "etcd_server_slow_apply_total": _counter(
        "Applied entries and reads that took longer than --warning-apply-duration."
    ),
    "etcd_server_heartbeat_send_failures_total": _counter(
        "Heartbeats that the leader sent too late, counted for each peer."
    ),
    "etcd_server_snapshot_apply_in_progress_total": _gauge(
        "1 while a received snapshot is being installed, else 0."
    ),
    "etcd_server_quota_backend_bytes": _gauge("Backend quota in bytes; negative if disabled."),
    "etcd_server_apply_duration_seconds": _histogram(
        "Time to apply one entry.", FAST_S, "version", "op", "success"
    ),
    "etcd_server_range_duration_seconds": _histogram(
        "Time to execute a Range, excluding the wait for the read index.", FAST_S, "success"
    ),
    "etcd_server_request_duration_seconds": _histogram(
        "Time from a request's arrival to its answer.", REQUEST_BUCKETS_S, "type", "success"
    ),
    "etcd_server_health_success": _counter("Health checks that succeeded."),
    "etcd_server_health_failures": _counter("Health checks that failed."),
    "etcd_server_healthcheck": _gauge(
        "1 if the named health check last passed, else 0.", "type", "name"
    ),
    "etcd_server_healthchecks_total": _counter(
        "Health checks run, by result.", "type", "name", "status"
    ),
    "etcd_debugging_auth_revision": _gauge("Auth store revision, as reported by AuthStatus."),
    "etcd_debugging_server_alarms": _gauge(
        "1 for each alarm that is raised.", "server_id", "alarm_type"
    ),
    "etcd_debugging_server_lease_expired_total": _counter("Leases revoked because they expired."),
}

_MVCC: Final = {
    "etcd_mvcc_put_total": _counter("Puts executed."),
    "etcd_mvcc_delete_total": _counter("Deletes executed."),
    "etcd_mvcc_range_total": _counter("Range requests executed."),
    "etcd_mvcc_txn_total": _counter("Transactions executed."),
    "etcd_mvcc_db_total_size_in_bytes": _gauge("Size of the backend's file."),
    "etcd_mvcc_db_total_size_in_use_in_bytes": _gauge("Part of the backend's file in use."),
    "etcd_mvcc_db_open_read_transactions": _gauge("Read transactions open in the backend."),
    "etcd_mvcc_hash_duration_seconds": _histogram("Duration of a Hash call.", HASH_BUCKETS_S),
    "etcd_mvcc_hash_rev_duration_seconds": _histogram("Duration of a HashKV call.", HASH_BUCKETS_S),
    "etcd_debugging_mvcc_current_revision": _gauge("Current revision of the store."),
    "etcd_debugging_mvcc_compact_revision": _gauge("Last compacted revision; -1 if none."),
    "etcd_debugging_mvcc_keys_total": _gauge("Keys in the store."),
    "etcd_debugging_mvcc_total_put_size_in_bytes": _gauge(
        "Total size of the keys and values written by puts."
    ),
    "etcd_debugging_mvcc_watch_stream_total": _gauge("Watch streams open."),
    "etcd_debugging_mvcc_watcher_total": _gauge("Active watchers."),
    "etcd_debugging_mvcc_slow_watcher_total": _gauge(
        "Watchers that are behind, and catching up from history."
    ),
    "kvstore_watch_unsent_bytes": _gauge("Memory of the events that wait for watchers."),
    "kvstore_watch_streams_shed_total": _counter(
        "Times that a stalled watch stream gave up its events, to read them again from history."
    ),
    "etcd_debugging_mvcc_events_total": _counter("Events sent to watchers."),
    "etcd_debugging_mvcc_pending_events_total": _gauge("Events waiting to be sent."),
    "etcd_debugging_mvcc_db_compaction_keys_total": _counter("Revisions removed by compactions."),
    "etcd_debugging_mvcc_db_compaction_last": _gauge(
        "Unix time at which the last compaction ended; 0 if there was none."
    ),
    "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds": _histogram(
        "Duration of one compaction batch.", PAUSE_MS
    ),
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds": _histogram(
        "Duration of a whole compaction, including pauses.", COMPACTION_MS
    ),
}

_LEASE: Final = {
    "etcd_debugging_lease_granted_total": _counter("Leases granted."),
    "etcd_debugging_lease_revoked_total": _counter("Leases revoked, including expired ones."),
    "etcd_debugging_lease_renewed_total": _counter("Lease renewals handled as the leader."),
    "etcd_debugging_lease_ttl_total": _histogram(
        "TTLs of granted leases, in seconds.", TTL_BUCKETS_S
    ),
}

_DISK: Final = {
    "etcd_disk_wal_fsync_duration_seconds": _histogram("Duration of one WAL fsync.", DISK_S),
    "etcd_disk_wal_write_duration_seconds": _histogram("Duration of one WAL write.", DISK_S),
    "etcd_disk_wal_write_bytes_total": _gauge("Bytes written to the WAL."),
    "etcd_disk_backend_commit_duration_seconds": _histogram(
        "Duration of one backend commit.", DISK_S
    ),
    "etcd_disk_backend_snapshot_duration_seconds": _histogram(
        "Time to copy the backend for a snapshot.", BACKEND_SNAPSHOT_S
    ),
    "etcd_disk_backend_defrag_duration_seconds": _histogram(
        "Duration of one defragmentation.", DURATION_BUCKETS
    ),
    "etcd_disk_defrag_inflight": _gauge("1 while a defragmentation is under way, else 0."),
    "etcd_snap_db_fsync_duration_seconds": _histogram("Time to fsync a received snapshot.", DISK_S),
    "etcd_snap_db_save_total_duration_seconds": _histogram(
        "Time to receive and store a snapshot.", SNAPSHOT_S
    ),
}

_NETWORK: Final = {
    "etcd_network_active_peers": _gauge("1 while the peer is connected, else 0.", *_PEERS),
    "etcd_network_known_peers": _gauge("1 for each member of the cluster.", *_PEERS),
    "etcd_network_disconnected_peers_total": _counter("Peer connections lost.", *_PEERS),
    "kvstore_network_peer_unreachable": _gauge(
        "1 while a peer has connected to this member, but is unreachable at its own peer URLs in"
        " the member list.",
        "Remote",
    ),
    "kvstore_network_peer_refused": _gauge(
        "1 while this member refuses a peer's connections; the reason label says why.",
        "Remote",
        "reason",
    ),
    "etcd_network_peer_sent_bytes_total": _counter("Bytes sent to peers.", "To"),
    "etcd_network_peer_received_bytes_total": _counter("Bytes received from peers.", "From"),
    "etcd_network_peer_sent_failures_total": _counter("Failed message sends to peers.", "To"),
    "etcd_network_peer_received_failures_total": _counter(
        "Peer streams closed because they carried invalid data.", "From"
    ),
    "etcd_network_peer_round_trip_time_seconds": _histogram(
        "Round-trip time to each peer, measured once a second.", ROUND_TRIP_S, "To"
    ),
    "etcd_network_snapshot_send_success": _counter("Snapshots sent.", "To"),
    "etcd_network_snapshot_send_failures": _counter("Snapshots that could not be sent.", "To"),
    "etcd_network_snapshot_send_inflights_total": _gauge("Snapshots being sent.", "To"),
    "etcd_network_snapshot_send_total_duration_seconds": _histogram(
        "Time to send a snapshot.", SNAPSHOT_S, "To"
    ),
    "etcd_network_snapshot_receive_success": _counter("Snapshots received.", "From"),
    "etcd_network_snapshot_receive_failures": _counter(
        "Snapshots that could not be received.", "From"
    ),
    "etcd_network_snapshot_receive_inflights_total": _gauge("Snapshots being received.", "From"),
    "etcd_network_snapshot_receive_total_duration_seconds": _histogram(
        "Time to receive a snapshot.", SNAPSHOT_S, "From"
    ),
}

_PROCESS: Final = {
    "kvstore_tls_certificate_expires_in_seconds": _gauge(
        "Seconds until a certificate or CA in use expires, the earliest of each file. The label"
        " names the flag that sets the file.",
        "certificate",
    ),
    "os_fd_used": _gauge("File descriptors in use."),
    "os_fd_limit": _gauge("File descriptors allowed."),
    "process_cpu_seconds_total": _counter("CPU time used, user and system."),
    "process_open_fds": _gauge("File descriptors in use."),
    "process_max_fds": _gauge("File descriptors allowed."),
    "process_virtual_memory_bytes": _gauge("Virtual memory."),
    "process_virtual_memory_max_bytes": _gauge("Virtual memory allowed."),
    "process_resident_memory_bytes": _gauge("Resident memory."),
    "process_start_time_seconds": _gauge("Unix time at which the process started."),
    "process_network_receive_bytes_total": _counter("Bytes received on the host's network."),
    "process_network_transmit_bytes_total": _counter("Bytes sent on the host's network."),
    "promhttp_metric_handler_requests_total": _counter("Scrapes by HTTP status.", "code"),
    "promhttp_metric_handler_requests_in_flight": _gauge("Scrapes being served."),
}

SPECS: Final[Mapping[str, Spec]] = {
    **_SERVER, **_MVCC, **_LEASE, **_DISK, **_NETWORK, **GRPC_SPECS, **_PROCESS,
}  # fmt: skip
