"""The randomized configuration of a simulated run: its links, machines and clients."""

import math
from dataclasses import dataclass

from kvstore.server.mvcc.steps import SLICE_KEYS
from kvstore.server.storage.snapshot_stream import CHUNK_BYTES

TICK_S = 0.1


@dataclass(frozen=True, slots=True)
class RandomConfig:
    """One run's configuration. By default, members are equal, work is instant and load is even."""

    tick_s: float = TICK_S
    """The members' ``--heartbeat-interval``; their election time-out is ten times as long."""
    unhurried: bool = False
    """Whether checkpoints, hash checks, commits and progress notifications are as rare as on real
    members. Otherwise they are frequent, so that a run of a minute sees many."""
    real_sizes: bool = False
    """Whether watch queues and units of work are as large as on a real member."""
    streams: bool = False
    """Whether members use the real `PeerTransport` over `streams`. Otherwise each message is
    delivered independently, with more loss, duplication and reordering than TCP allows."""
    message_bytes: int = 1024 * 1024
    """Maximum size of the entries in one Raft message."""
    buffer_bytes: int = 32 * 1024 * 1024
    """Bytes that may wait on a connection before messages are dropped."""
    bytes_per_s: float = 1e9
    """Bandwidth of a connection."""
    distance_s: float = 0.0
    """Maximum base latency between members. Each direction of a link draws its own."""
    apply_s: float = 0.0
    """Longest time for which a batch of entries keeps a member busy, whatever its size."""
    step_s: float = 0.0
    """CPU time of one step of work (see `processor`). With 0, work is never deferred."""
    slice_keys: int = SLICE_KEYS
    """Keys that are handled in one step of applying an entry or sending its watch events."""
    handled_bytes_per_s: float = math.inf
    """How fast a member applies and commits writes, and answers reads."""
    copied_bytes_per_s: float = math.inf
    """How fast a member copies its backend. Installing a snapshot is at least as fast."""
    chunk_bytes: int = CHUNK_BYTES
    """Size of a snapshot chunk. Small chunks make the transfer take longer."""
    value_bytes: int = 0
    """Maximum size of a value in a burst of puts."""
    leases: int = 0
    """How many leases one client keeps alive on one stream."""
    memory_bytes: int = 0
    """A member's memory limit while faults are in force (see `OomKiller`); 0 for no limit."""
    burst: int = 0
    """The maximum number of puts in a burst to one member; 0 disables bursts."""
    own_flags: bool = False
    """Whether each member runs with different flags."""
    http2: bool = False
    """Whether clients speak real HTTP/2 (see `http2`), which is slower than passing messages."""
    users: bool = False
    """The run enables authentication, and changes permissions (`jepsen.simulator.users`)."""
    minority: str = ""
    """The long outage that hits a minority of members: one of `MINORITY_FAULTS`, or "" for none."""

    @property
    def slower(self) -> float:
        """The factor by which elections and related timeouts are longer than by default."""
        return self.tick_s / TICK_S
