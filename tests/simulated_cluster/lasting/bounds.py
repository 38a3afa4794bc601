"""The times within which a cluster must serve, in virtual seconds.

E  the election timeout. A slow process drops ticks, so each of its ten ticks adds one pause.
T  the request timeout: 5 s and two election timeouts.
S  the sync time of the slowest member that counts for the quorum.
R  the longest round trip, with one retransmission if links are lossy, and a pause at each end.

The first write, read and renewal after the event     2 T + 5 (E + S + R)
The same, if processes start or members change        2 T + 5 (E + S + R) + 30 (S + R)
Each further write, read and renewal                    T + 3 (E + S + R)
"""

from kvstore.testing.simulation.machines.streams import RETRANSMIT_S
from tests.simulated_cluster.lasting.cases import ELECTION_TICKS, Case


def recovery_s(case: Case) -> float:
    """Allow for noticing a hung leader, a lost request, and a few elections."""
    seconds = 2 * case.request_timeout_s + 5 * (_election_s(case) + _step_s(case))
    if case.event in ("restart", "found", "add", "remove", "snapshot"):
        seconds += 30 * _step_s(case)
    return seconds


def gap_s(case: Case) -> float:
    """Allow for one election, and for the request that it interrupts."""
    return case.request_timeout_s + 3 * (_election_s(case) + _step_s(case))


def _election_s(case: Case) -> float:
    return case.election_s + ELECTION_TICKS * case.worst("pause_s")


def _step_s(case: Case) -> float:
    """Return S + R."""
    round_trip_s = max(case.round_trip_s.values(), default=0.0)
    if case.loss:
        round_trip_s += RETRANSMIT_S + round_trip_s
    return case.worst("sync_s") + round_trip_s + 2 * case.worst("pause_s")
