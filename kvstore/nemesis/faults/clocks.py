"""Make one running member's wall clock jump or drift. Nothing may depend on it.

The library of `shim` does this, not libfaketime: it counts how often the wrong clock was read,
which proves that the fault had an effect, and it does not read a file each time. The monotonic
clock stays right, as when an operator sets the date. Our server reads the date only for log lines
and compactions, so the fault requests a compaction if the wrong clock has not been read.
"""

from kvstore.nemesis.faults import shim
from kvstore.nemesis.faults.maintenance import compact_history
from kvstore.nemesis.kind import Resource, server_fault
from kvstore.nemesis.real_scene import RealScene
from kvstore.nemesis.scene import Script, Wait

JUMPS_S = (-86_400.0, -3_600.0, -30.0, 30.0, 3_600.0, 86_400.0)
DRIFTS = (-0.9, -0.1, 0.1, 1.0, 10.0)
"""Seconds gained per second. At -0.9 the clock runs at a tenth of its speed."""
CLOCK_READ_S = 5.0
_on_a_clock = server_fault(Resource.STORE, prepare=shim.install, lacks=shim.missing)


@_on_a_clock
def wall_clock(scene: RealScene) -> Script:
    """Shift a running member's wall clock by between 30 s and one day, then set it right."""
    jump_s = scene.random.choice(JUMPS_S)
    yield from _wrong_clock(scene, jump_s, 0.0, f"{jump_s:+g} s")


@_on_a_clock
def clock_drift(scene: RealScene) -> Script:
    """Make a running member's clock run too fast or too slow, then set it right."""
    drift = scene.random.choice(DRIFTS)
    yield from _wrong_clock(scene, 0.0, drift, f"{drift:+g} s a second")


def _wrong_clock(scene: RealScene, jump_s: float, drift: float, detail: str) -> Script:
    victim = scene.pick_leader_or_any()  # prefer the leader, since it expires the leases
    library = shim.Shim(scene.cluster.members[victim])
    before = library.clock_hits
    library.clock(jump_s, drift)
    yield (injection := scene.counted(0, detail))
    if library.clock_hits == before:
        _, revision = compact_history(scene, scene.random.choice(scene.up() or [victim]))
        injection.detail += f", compaction {revision}"
    yield Wait(CLOCK_READ_S, lambda: library.clock_hits > before)
    injection.count = library.clock_hits - before
    library.clock(0.0)
