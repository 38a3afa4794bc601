"""The reason for a member's silence is the last part of grpcio's text, without its wrapping."""

import pytest

from kvstore.client import Unavailable
from kvstore.dashboard.monitor.silence import reason_of

LOOKUP = "errors resolving m1:2379: [field:hostname lookup error:address lookup failed for m1:2379"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (f"{LOOKUP}: Could not contact DNS servers]", "Could not contact DNS servers"),
        (f"{LOOKUP}: Domain name not found]", "Domain name not found"),
        ("failed to connect to all addresses; last error: no route to [::1]", "no route to [::1]"),
    ],
)
def test_only_whole_pairs_of_brackets_remain(text, reason):
    assert reason_of(Unavailable(text)) == reason
