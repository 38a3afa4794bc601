"""A peer's member page shows a quorum only where there is one."""

from itertools import product

from kvstore.server.bootstrap.join import Remote
from kvstore.server.membership.cluster import MemberInfo


def test_only_voters_other_than_the_asker_count_towards_a_quorum():
    ids, asker, learner = range(1, 5), 1, 4
    members = {i: MemberInfo(i, "", (f"http://m{i}:1",), is_learner=i == learner) for i in ids}
    for responder_id, *others in product(ids[1:], ids, ids):
        connected = frozenset(others) - {responder_id}
        remote = Remote(5, members, f"http://m{responder_id}:1", True, 5, 7, connected=connected)
        assert remote.has_quorum_without(asker) == ({responder_id, *connected} >= {2, 3})
