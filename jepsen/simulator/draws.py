"""Draws a run's configuration: link and machine speeds, member flags and burst sizes."""

import math
from dataclasses import replace
from random import Random

from jepsen.simulator.plan import Plan
from kvstore.server.config.config import PERIODIC, REVISION, AutoCompaction
from kvstore.server.config.features import (
    COMPACT_HASH_CHECK,
    INITIAL_CORRUPT_CHECK,
    LEASE_CHECKPOINT,
)
from kvstore.server.storage.snapshot_stream import CHUNK_BYTES
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.random_config import RandomConfig

MIN_REQUEST_BYTES = 4096
"""Smallest ``--max-request-bytes`` of a member: more than any request that must succeed."""
LARGEST_VALUE = 1_572_000
"""A put with a value of this many bytes just fits the default ``--max-request-bytes``."""
LARGE_VALUES_CHANCE = 0.1
"""Share of the runs with values up to `LARGEST_VALUE`."""
HTTP2_CHANCE = 0.2
"""Share of the runs whose clients speak HTTP/2."""
AUTH_CHANCE = 0.25
"""Share of the runs in which clients need users and permissions."""
CONTENDERS_CHANCE = 0.25
"""Share of the runs with clients of the Lock and Election services."""
STEPS_S = (0.0003, 0.001, 0.002, 0.005)
"""CPU times to draw for a work step. The lowest rarely fills a time slice; the highest always."""
MANY_LEASES = 200
DAYS_TICK_S = 1.0
MINORITY_FAULTS = ("cut off", "deaf", "mute", "half reached", "dead", "flapping")
"""How a minority may fail for long. A deaf member hears nobody, a mute one is not heard; a flapping
one crashes and starts again and again."""


def draw_config(plan: Plan) -> RandomConfig:
    """Draw a plan's random configuration, or return the default one for a plain plan."""
    if plan.days and plan.plain:
        return RandomConfig(tick_s=DAYS_TICK_S, unhurried=True)
    if plan.days:
        return _draw_for_days(plan)
    if plan.plain:
        return RandomConfig()
    drawn = _draw_ordinary(plan)
    processor = plan.stream("processor")
    return replace(
        drawn,
        step_s=processor.choice(STEPS_S),
        slice_keys=processor.randint(1, 3),
        http2=plan.stream("http2").random() < HTTP2_CHANCE,
        users=plan.stream("users").random() < AUTH_CHANCE,
    )


def draw_contenders(plan: Plan) -> int:
    """Return how many clients each of the Lock and Election services gets."""
    if plan.contenders >= 0:
        return plan.contenders
    # Long runs have no contenders: their leases would expire during each Raft election.
    if plan.days or plan.clients >= 0:
        return 0
    random = plan.stream("contenders")
    return random.randint(2, 4) if random.random() < CONTENDERS_CHANCE else 0


def _draw_ordinary(plan: Plan) -> RandomConfig:
    if plan.stream("large values").random() < LARGE_VALUES_CHANCE:
        return _draw_large(plan)
    choice = plan.stream("surroundings").choice
    sizes = plan.stream("sizes").choice
    streams = choice((True, False))
    message_bytes = choice((1, 200, 4096, 1 << 20))
    value_bytes = choice((100, 2000, 20_000))
    # Scale the snapshot copy rate with the value size, so that no copy takes a minute.
    copied_bytes_per_s = choice((math.inf, 500.0, 50.0)) * (value_bytes + 1000)
    return RandomConfig(
        streams=streams,
        message_bytes=message_bytes if streams else 1 << 20,
        buffer_bytes=choice((5_000, 100_000, 1 << 25)),
        bytes_per_s=choice((1e6, 1e7, 1e9)),
        distance_s=choice((0.0, 0.005, 0.02)),
        apply_s=choice((0.0, 0.0, 0.002, 0.02)),
        copied_bytes_per_s=copied_bytes_per_s,
        handled_bytes_per_s=sizes((math.inf, 1e7, 1e6)),
        leases=sizes((0, 0, 0, MANY_LEASES)),
        chunk_bytes=choice((100, 1000, CHUNK_BYTES)),
        value_bytes=value_bytes,
        memory_bytes=sizes((0, 0, 600_000, 1_500_000)),
        burst=choice((0, 3, 10, 40)),
        own_flags=choice((True, True, False)),
        minority=choice((*MINORITY_FAULTS, *[""] * len(MINORITY_FAULTS))),
    )


def _draw_for_days(plan: Plan) -> RandomConfig:
    """Draw the configuration of a run of days. Long heartbeat intervals cut an idle day's events to
    a tenth. Simulated connections are rare, since they cost three times as much as messages."""
    choice = plan.stream("surroundings").choice
    return RandomConfig(
        tick_s=DAYS_TICK_S,
        unhurried=True,
        streams=choice((True, False, False, False)),
        distance_s=choice((0.005, 0.02)),
        handled_bytes_per_s=choice((math.inf, 1e6)),
        copied_bytes_per_s=choice((math.inf, 1e6)),
        value_bytes=choice((2000, 20_000)),
        burst=choice((0, 10)),
    )


def _draw_large(plan: Plan) -> RandomConfig:
    """Draw a configuration with values up to the request limit, and fast machines and links. A
    cluster that is too slow for its load never recovers, through no fault of the server."""
    choice = plan.stream("surroundings").choice
    return RandomConfig(
        streams=choice((True, False)),
        bytes_per_s=choice((5e7, 1e9)),
        distance_s=choice((0.0, 0.005, 0.02)),
        handled_bytes_per_s=choice((math.inf, 1e8)),
        copied_bytes_per_s=choice((math.inf, 1e8)),
        memory_bytes=choice((0, 30_000_000)),
        value_bytes=LARGEST_VALUE,
        burst=choice((3, 10)),
        own_flags=choice((True, True, False)),
        minority=choice((*MINORITY_FAULTS, *[""] * len(MINORITY_FAULTS))),
    )


def draw_flags(node: Node, random: Random) -> None:
    """Give a new member random flags.

    Its election timeout stays in the range in which the minimum TTL is two seconds.
    """
    config = node.config
    gates = set(config.feature_gates)
    for gate in (INITIAL_CORRUPT_CHECK, LEASE_CHECKPOINT, COMPACT_HASH_CHECK):
        if random.random() < 0.3:
            gates ^= {gate}
    node.config = config = replace(
        config,
        election_ms=config.heartbeat_ms * random.randint(7, 12),
        snapshot_count=random.choice((5, config.snapshot_count)),
        initial_election_tick_advance=random.random() < 0.5,
        max_request_bytes=random.choice((MIN_REQUEST_BYTES, config.max_request_bytes)),
        backend_batch_limit=random.choice((1, 20, 10_000)),
        compaction_batch_limit=random.choice((7, config.compaction_batch_limit, 1000)),
        auto_compaction=random.choice(
            (None, None, AutoCompaction(PERIODIC, 4.0), AutoCompaction(REVISION, 20))
        ),
        corrupt_check_s=random.choice((0.0, 0.0, 2.0)),
        compact_hash_check_s=random.choice((2.0, config.compact_hash_check_s)),
        watch_progress_interval_s=random.choice((0.1, config.watch_progress_interval_s, 5.0)),
        feature_gates=frozenset(gates),
    )
    node.limits = replace(
        node.limits,
        election_s=config.election_ms / 1000,
        max_request_bytes=config.max_request_bytes,
        snapshot_count=config.snapshot_count,
        snapshot_catchup_entries=random.choice((0, 1, 5, 20)),
    )
