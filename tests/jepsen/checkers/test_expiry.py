"""Both bounds of an abandoned lease, as a history shows them."""

import pytest

from jepsen.checkers.expiry import check_expiry
from tests.jepsen.checkers.histories import made

op = made("expiry")


def history(gone_s, every_s=0.25, term=1, ttl=2, stall_s=0):
    """A lease abandoned at 0 in term 1, and probes until one finds it gone."""
    starts = [stall_s + n * every_s for n in range(1, int((gone_s - stall_s) / every_s) + 2)]
    probes = [op("probe", None, at, at + 0.01, [at < gone_s, term]) for at in starts]
    return [op("abandon", 2, 0, 0, [ttl, 1]), *probes]


@pytest.mark.parametrize(
    ("ops", "kinds"),
    [
        (history(1.7), ["lease ended early"]),
        (history(1.7, term=2), ["lease ended early"]),
        (history(2.0), []),
        (history(3.1), []),
        (history(3.3), ["lease ended late"]),
        (history(12, term=2), []),
        (history(14, term=2), ["lease ended late"]),
        (history(20, ttl=15), []),
        (history(24, stall_s=20), []),
        (history(28, stall_s=20), ["lease ended late"]),
        (history(30, every_s=1), ["lease ended late"]),
    ],
)
def test_a_lease_ends_between_its_bounds(ops, kinds):
    assert [finding.kind for finding in check_expiry(ops).findings] == kinds
