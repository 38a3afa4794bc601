"""Feature gates that reach into the member's parts."""

import asyncio
from pathlib import Path

import pytest

from kvstore.server.bootstrap import datadir
from kvstore.server.config.config import Config
from kvstore.server.config.features import DEFAULT_GATES, INERT, LEASE_CHECKPOINT
from kvstore.server.lease.checkpoints import CHECKPOINT_INTERVAL_S
from kvstore.server.main.assembly import Parts
from kvstore.server.main.outside import Machine


@pytest.mark.parametrize("on", [True, False])
def test_leases_are_checkpointed_if_the_gate_is_on(tmp_path: Path, on: bool) -> None:
    """LSE-24: on by default, and no gate without effect any more."""
    gates = DEFAULT_GATES if on else DEFAULT_GATES - {LEASE_CHECKPOINT}
    config = Config(data_dir=str(tmp_path / "data"), feature_gates=gates)

    async def due() -> list[tuple[int, int]]:
        state, wal = datadir.open_state(config)
        parts = Parts(config, state, Machine(config, wal))
        parts.lessor.promote(0.0, 1.0)
        parts.lessor.grant(1, 1000, 0.0)
        found = parts.lessor.checkpoints_due(CHECKPOINT_INTERVAL_S)
        await parts.log.close()
        state.backend.close()
        return found

    assert asyncio.run(due()) == ([(1, 700)] if on else [])
    assert LEASE_CHECKPOINT not in INERT
