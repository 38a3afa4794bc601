"""The links, machines and clients that a simulated member finds around it."""

from __future__ import annotations

import math
from dataclasses import dataclass

from kvstore.server.mvcc.steps import SLICE_KEYS
from kvstore.server.storage.snapshot_stream import CHUNK_BYTES

TICK_S = 0.1


@dataclass(frozen=True, slots=True)
class RandomConfig:
    """One run's surroundings. The defaults are plain: equal members, instant work, no bursts."""

    tick_s: float = TICK_S
    """The members' ``--heartbeat-interval``; their election time-out is ten times as long."""
    unhurried: bool = False
    """Checkpoints, hash checks, commits and progress reports come as seldom as on real members;
    else so often that a run of a minute sees many."""
    real_sizes: bool = False
    """Queues and steps are as large as on a real member."""
    streams: bool = False
    """Members talk through the server's own `PeerTransport` (`streams`). Else each message
    travels alone, which loses, doubles and reorders more than TCP can."""
    message_bytes: int = 1024 * 1024
    """Most bytes of entries in one message."""
    buffer_bytes: int = 32 * 1024 * 1024
    """Bytes that may wait on a connection before messages are dropped."""
    bytes_per_s: float = 1e9
    """Bandwidth of a connection."""
    distance_s: float = 0.0
    """Longest way from one member to another; each link draws its own, either way."""
    apply_s: float = 0.0
    """Longest time for which a batch of entries keeps a member busy, whatever its size."""
    step_s: float = 0.0
    """Processor time of one step of work (`processor`); 0: no budget is ever used up."""
    slice_keys: int = SLICE_KEYS
    """Keys in one step of an entry or of its events."""
    handled_bytes_per_s: float = math.inf
    """How fast a member applies and commits writes, and answers reads."""
    copied_bytes_per_s: float = math.inf
    """How fast a member copies its backend, and at least how fast it installs a snapshot."""
    chunk_bytes: int = CHUNK_BYTES
    """Bytes in a chunk of a snapshot: with few it is long on its way."""
    value_bytes: int = 0
    """Largest value of a burst."""
    leases: int = 0
    """Leases that one client keeps alive on one stream."""
    memory_bytes: int = 0
    """What a member may hold in memory while there are faults (`OomKiller`); 0: any."""
    burst: int = 0
    """Most puts that one member gets at once; 0: there are no bursts."""
    own_flags: bool = False
    """Each member has flags of its own."""
    http2: bool = False
    """Clients speak HTTP/2 to the members' own ports (`sim.http2`). It costs more than messages."""
    users: bool = False
    """Authentication is enabled during the run, and permissions change (`jepsen.sim.users`)."""
    minority: str = ""
    """How a minority fails for longer than all others: one of `MINORITY_FAULTS`; empty: not."""

    @property
    def slower(self) -> float:
        """How much longer than in an ordinary run elections, and all that waits for them, take."""
        return self.tick_s / TICK_S


Surroundings = RandomConfig  # its name in earlier releases, whose `Node` takes it as `around`
