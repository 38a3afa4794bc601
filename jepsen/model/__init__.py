"""A model of etcd's whole API, for one client that waits for each answer.

It shares no logic with the server. `state` is what a client can read, `access` decides who may send
a request, and the other modules have one rule for each RPC; see `rule`.
"""

from typing import Final

from jepsen.model import keys, leases, maintenance, members, queues, users
from jepsen.model.rule import Rule

RULES: Final[dict[str, Rule]] = {
    **keys.RULES,
    **leases.RULES,
    **maintenance.RULES,
    **members.RULES,
    **queues.RULES,
    **users.RULES,
}
"""The rule of each RPC except Watch, whose streams `jepsen.episodes.watches` checks."""
