"""The server's Prometheus metrics, collected from the parts' own counters at each scrape.

Nothing here runs while requests are served: the parts only count plain ints and `Histogram`s.
"""

import asyncio
from collections.abc import Callable, Mapping

from kvstore.api.version import VERSION, own_version
from kvstore.pb import rpc_pb2
from kvstore.server.client_port.calls import Timing
from kvstore.server.client_port.router import GrpcRouter
from kvstore.server.config.config import Config
from kvstore.server.config.features import GATES
from kvstore.server.histogram import Histogram
from kvstore.server.identity.waiting import Waiting
from kvstore.server.maintenance.defrag import Defragmenter
from kvstore.server.node.request import KINDS
from kvstore.server.observability.expiry import certificate_files, seconds_left
from kvstore.server.observability.health import HealthChecks
from kvstore.server.observability.measurements import Measurements
from kvstore.server.observability.metric_table import SPECS
from kvstore.server.observability.process_stats import process_metrics
from kvstore.server.observability.queued_writer import QueuedWriter
from kvstore.server.peer.stats import Stats
from kvstore.server.services.core import Core
from kvstore.server.services.exposition import Value, exposition
from kvstore.server.services.maintenance import UNLIMITED_QUOTA
from kvstore.server.services.metrics import grpc_metrics, request_durations
from kvstore.server.services.services import RANGE_PATH, Services
from raft import untagged


class ServerMetrics:
    def __init__(
        self,
        config: Config,
        core: Core,
        router: GrpcRouter,
        services: Services,
        health: HealthChecks,
        defragmenter: Defragmenter,
        peers: Stats,
        measured: Measurements,
        waiting: Waiting,
        cluster_incarnation: Callable[[], int],
    ) -> None:
        self._waiting = waiting
        self._cluster_incarnation = cluster_incarnation
        self._config = config
        self._core = core
        self._router = router
        self._services = services
        self._health = health
        self._defragmenter = defragmenter
        self._peers = peers
        self._measured = measured
        self._certificates = certificate_files(config)
        self._scrapes = {"200": 0, "500": 0, "503": 0}
        self._text = exposition(self, SPECS)
        self._cached_scrape: bytes | None = None

    def scrape(self) -> bytes:
        """Return the text of a scrape. Scrapes in the same event loop iteration share it."""
        if self._cached_scrape is not None:
            self._scrapes["200"] += 1
            return self._cached_scrape
        try:
            text = self._text()
        except Exception:
            self._scrapes["500"] += 1
            raise
        self._scrapes["200"] += 1
        self._cached_scrape = text
        asyncio.get_running_loop().call_soon(self._clear_cache)
        return text

    def _clear_cache(self) -> None:
        self._cached_scrape = None

    def metrics(self) -> Mapping[str, Value]:
        return {
            **self._server_metrics(),
            **self._mvcc(),
            **self._lease(),
            **self._disk(),
            **self._network(),
            **grpc_metrics(self._router, extensive=self._config.metrics == "extensive"),
            **process_metrics(),
            "kvstore_tls_certificate_expires_in_seconds": {
                (name,): seconds for name, seconds in seconds_left(self._certificates).items()
            },
            "promhttp_metric_handler_requests_in_flight": 1,
            "promhttp_metric_handler_requests_total": {
                (code,): count for code, count in self._scrapes.items()
            },
        }

    def _server_metrics(self) -> dict[str, Value]:
        core = self._core
        config = self._config
        cluster = self._services.cluster
        member = core.member
        raft = core.member.raft
        values: dict[str, Value] = {
            "etcd_server_version": {(VERSION,): 1},
            "kvstore_server_release": {(own_version(),): 1},
            "etcd_server_id": {(f"{raft.id:x}",): 1},
            "etcd_server_feature_enabled": {
                (name, gate.stage.upper()): int(name in config.feature_gates)
                for name, gate in GATES.items()
            },
            "etcd_server_has_leader": int(bool(raft.leader)),
            "etcd_server_is_leader": int(member.is_leader),
            "etcd_server_is_learner": int(raft.is_learner),
            "etcd_server_learner_promote_failures": {
                (reason,): count for reason, count in cluster.promotion_failures.items()
            },
            "etcd_server_learner_promote_successes": cluster.promotions,
            "etcd_server_leader_changes_seen_total": member.leader_changes,
            "etcd_server_proposals_committed_total": raft.commit_index,
            "etcd_server_proposals_applied_total": member.applied_index,
            "etcd_server_proposals_pending": member.pending,
            "etcd_server_proposals_failed_total": member.proposals.failed,
            "etcd_server_read_indexes_failed_total": member.reads.failed,
            "etcd_server_slow_read_indexes_total": member.reads.slow,
            "kvstore_server_first_log_index": raft.first_index,
            "kvstore_server_last_log_index": raft.last_index,
            "kvstore_server_last_log_term": untagged(raft.log.last_term),
            "kvstore_server_log_stalled": int(member.log_stall.is_stalled),
            "kvstore_log_lines_dropped_total": QueuedWriter.dropped_in_process,
            "kvstore_loop_iteration_duration_seconds": core.scheduler.iterations,
            "kvstore_reads_refused_total": core.reader.refused,
            "etcd_server_slow_apply_total": member.apply_times.slow_count,
            "etcd_server_heartbeat_send_failures_total": self._measured.late_heartbeats,
            "etcd_server_snapshot_apply_in_progress_total": int(member.installing),
            "etcd_server_quota_backend_bytes": config.quota_backend_bytes or UNLIMITED_QUOTA,
            "etcd_server_apply_duration_seconds": self._apply_durations(),
            "etcd_server_range_duration_seconds": {
                ("true",): self._services.kv.range_times.ok,
                ("false",): self._services.kv.range_times.failed,
            },
            "etcd_server_request_duration_seconds": self._request_durations(),
            **self._health.metrics(),
            "etcd_debugging_auth_revision": member.applier.users.store.revision,
            "etcd_debugging_server_alarms": {
                (f"{member_id:x}", rpc_pb2.AlarmType.Name(kind)): 1
                for member_id, kind in member.applier.alarms.active()
            },
            "etcd_debugging_server_lease_expired_total": core.leases.expired,
        }
        version = core.cluster.version
        if version:
            values["etcd_cluster_version"] = {(version.rpartition(".")[0],): 1}
        if incarnation := self._cluster_incarnation():
            values["kvstore_server_history"] = {(f"{incarnation:016x}",): 1}
        values["kvstore_server_others_serve"] = int(self._waiting.others_serve)
        values["kvstore_server_member_waiting"] = {
            (f"{member_id:x}", reason.value): 1
            for member_id, reason in self._waiting.members(member.raft.id).items()
        }
        return values

    def _apply_durations(self) -> Value:
        times = self._core.member.apply_times
        return {
            ("v3", KINDS[kind].name, success): histogram
            for success, by_kind in (("true", times.ok), ("false", times.failed))
            for kind, histogram in by_kind.items()
            if histogram.count
        }

    def _request_durations(self) -> Value:
        timings = {KINDS[kind].name: timing for kind, timing in self._core.timings.items()}
        timings["ReadonlyTxn"] = self._services.kv.read_only_txn_times
        range_timing = self._router.methods[RANGE_PATH].timing
        timings["Range"] = range_timing or Timing()
        durations: dict[tuple[str, ...], float | Histogram] = {}
        for kind, timing in timings.items():
            if timing.ok.count or timing.failed.count:
                durations.update(request_durations(timing, kind))
        return durations

    def _mvcc(self) -> dict[str, Value]:
        store = self._core.store
        hub = self._core.hub
        backend = self._core.member.backend
        maintenance = self._services.maintenance
        measured = self._measured
        return {
            "etcd_mvcc_put_total": store.puts,
            "etcd_mvcc_delete_total": store.deletes,
            "etcd_mvcc_range_total": store.ranges,
            "etcd_mvcc_txn_total": store.txns,
            "etcd_mvcc_db_total_size_in_bytes": backend.size(),
            "etcd_mvcc_db_total_size_in_use_in_bytes": backend.size_in_use(),
            "etcd_mvcc_db_open_read_transactions": backend.open_reads(),
            "etcd_mvcc_hash_duration_seconds": maintenance.hash_times,
            "etcd_mvcc_hash_rev_duration_seconds": maintenance.hash_kv_times,
            "etcd_debugging_mvcc_current_revision": store.revision,
            "etcd_debugging_mvcc_compact_revision": store.compact_revision,
            "etcd_debugging_mvcc_keys_total": len(store.index.live),
            "etcd_debugging_mvcc_total_put_size_in_bytes": store.put_bytes,
            "etcd_debugging_mvcc_watch_stream_total": len(hub.streams),
            "etcd_debugging_mvcc_watcher_total": sum(len(s.watchers) for s in hub.streams),
            "etcd_debugging_mvcc_slow_watcher_total": hub.slow_watchers,
            "kvstore_watch_unsent_bytes": hub.budget.used,
            "kvstore_watch_streams_shed_total": hub.budget.sheddings,
            "etcd_debugging_mvcc_events_total": hub.events_sent,
            "etcd_debugging_mvcc_pending_events_total": hub.events_waiting(),
            "etcd_debugging_mvcc_db_compaction_keys_total": store.removed_revisions,
            "etcd_debugging_mvcc_db_compaction_last": measured.compaction_ended,
            "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds": measured.pause,
            "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds": measured.compaction,
        }

    def _lease(self) -> dict[str, Value]:
        lessor = self._core.lessor
        return {
            "etcd_debugging_lease_granted_total": lessor.granted,
            "etcd_debugging_lease_revoked_total": lessor.revoked,
            "etcd_debugging_lease_renewed_total": lessor.renewed,
            "etcd_debugging_lease_ttl_total": lessor.ttls,
        }

    def _disk(self) -> dict[str, Value]:
        measured = self._measured
        defragmenter = self._defragmenter
        received = self._peers.snapshots_received
        return {
            "etcd_disk_wal_fsync_duration_seconds": measured.wal_sync,
            "etcd_disk_wal_write_duration_seconds": measured.wal_write,
            "etcd_disk_wal_write_bytes_total": measured.wal_bytes,
            "etcd_disk_backend_commit_duration_seconds": measured.commit,
            "etcd_disk_backend_snapshot_duration_seconds": measured.backend_copy,
            "etcd_disk_backend_defrag_duration_seconds": defragmenter.duration,
            "etcd_disk_defrag_inflight": int(defragmenter.running),
            "etcd_snap_db_fsync_duration_seconds": measured.received_sync,
            "etcd_snap_db_save_total_duration_seconds": received.all_seconds(),
        }

    def _network(self) -> dict[str, Value]:
        stats = self._peers
        local = f"{self._core.member.raft.id:x}"
        member_ids = [f"{member:x}" for member in self._core.cluster.members]
        ever_connected = {*stats.connected, *stats.disconnects}
        sent = stats.snapshots_sent
        received = stats.snapshots_received
        return {
            "etcd_network_known_peers": {(local, peer): 1 for peer in member_ids},
            "etcd_network_active_peers": {
                (local, f"{peer:x}"): int(peer in stats.connected) for peer in ever_connected
            },
            "etcd_network_disconnected_peers_total": {
                (local, f"{peer:x}"): count for peer, count in stats.disconnects.items()
            },
            "kvstore_network_peer_unreachable": _by_peer(dict.fromkeys(stats.unreachable, 1)),
            "kvstore_network_peer_refused": {
                (f"{peer:x}", reason): 1 for peer, reason in stats.refused(self._core.loop.time())
            },
            "etcd_network_peer_sent_bytes_total": _by_peer(stats.sent),
            "etcd_network_peer_received_bytes_total": _by_peer(stats.received),
            "etcd_network_peer_sent_failures_total": _by_peer(stats.send_failures),
            "etcd_network_peer_received_failures_total": _by_peer(stats.receive_failures),
            "etcd_network_peer_round_trip_time_seconds": _by_peer(stats.round_trips),
            "etcd_network_snapshot_send_success": _by_peer(sent.successes),
            "etcd_network_snapshot_send_failures": _by_peer(sent.failures),
            "etcd_network_snapshot_send_inflights_total": _by_peer(sent.inflight),
            "etcd_network_snapshot_send_total_duration_seconds": _by_peer(sent.seconds),
            "etcd_network_snapshot_receive_success": _by_peer(received.successes),
            "etcd_network_snapshot_receive_failures": _by_peer(received.failures),
            "etcd_network_snapshot_receive_inflights_total": _by_peer(received.inflight),
            "etcd_network_snapshot_receive_total_duration_seconds": _by_peer(received.seconds),
        }


def _by_peer(counts: Mapping[int, int] | Mapping[int, Histogram]) -> Value:
    return {(f"{peer:x}",): value for peer, value in counts.items()}
