"""Compute the numbers behind the plots: what happened in each interval of a run."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from jepsen.history import Op, Outcome
from kvstore.cluster.recording.records import NS_PER_S, Sample


@dataclass(slots=True)
class Interval:
    """Operations that ended within one interval, and latencies (seconds) of the successful ones."""

    ok: int = 0
    fail: int = 0
    info: int = 0
    latencies: list[float] = field(default_factory=list)

    def quantile(self, share: float) -> float | None:
        """Return the quantile `share` (0 to 1) of the latencies, or None without any."""
        if not self.latencies:
            return None
        ordered = sorted(self.latencies)
        return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


def length_s(records: Iterable[Op | Sample]) -> float:
    """Return the length of a run in seconds, at least 1."""
    ends = [r.time if isinstance(r, Sample) else r.end for r in records]
    return max([*ends, NS_PER_S]) / NS_PER_S


def intervals(ops: Iterable[Op], length: float, count: int) -> list[Interval]:
    """Bucket operations into `count` intervals over `length` seconds, skipping streams."""
    result = [Interval() for _ in range(count)]
    for op in ops:
        if op.f in ("watch", "observe"):
            continue
        bucket = result[min(count - 1, int(op.end / NS_PER_S / length * count))]
        if op.outcome is Outcome.OK:
            bucket.ok += 1
            bucket.latencies.append((op.end - op.start) / NS_PER_S)
        elif op.outcome is Outcome.FAIL:
            bucket.fail += 1
        else:
            bucket.info += 1
    return result
