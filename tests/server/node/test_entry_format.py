"""The bytes of the log, on which members of all releases must agree."""

from itertools import permutations

from kvstore.server.auth.tokens import Identity
from kvstore.server.membership.changes import encode_dir_incarnation
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.node.as_user import SERVER, UNCHECKED, encode_as
from kvstore.server.node.bootstrap import FIRST_HARD_STATE, first_position
from kvstore.server.node.incarnation_entries import dir_incarnations_in
from kvstore.server.node.request import Kind, encode, level_of
from raft import CONF_CHANGE, NORMAL, ConfState, HardState, SnapshotMeta

NUMBERS = {
    "PUT": 1, "DELETE_RANGE": 2, "TXN": 3, "COMPACT": 4, "LEASE_GRANT": 5, "LEASE_REVOKE": 6,
    "PUBLISH": 7, "ALARM": 9, "LEASE_EXPIRE": 11, "LEASE_CHECKPOINT": 12, "BEGIN_SESSION": 13,
    "CLUSTER_LEVEL": 14, "MIGRATED_LEASE_GRANT": 15, "MEMBER_UPDATE": 16, "MEMBER_ADD": 17,
    "MEMBER_REMOVE": 18, "MEMBER_PROMOTE": 19, "AUTH": 20, "AS_USER": 21,
    "DIR_INCARNATION": 22, "BUMP_REVISION": 23,
}  # fmt: skip
LEVELS = {
    "AUTH": 2,
    "AS_USER": 2,
    "MIGRATED_LEASE_GRANT": 3,
    "DIR_INCARNATION": 4,
    "BUMP_REVISION": 5,
}


def test_each_kind_keeps_its_number_and_its_level():
    for kind in Kind:
        assert encode(kind, b"") == bytes([NUMBERS[kind.name], LEVELS.get(kind.name, 1), *[0] * 16])


def test_an_entry_has_kind_level_session_and_number_before_its_body():
    data = encode(Kind.TXN, b"\xbb", session=2**63 + 4, number=2**63 + 5, level=200)
    assert data == bytes.fromhex("03 c8 8000000000000004 8000000000000005 bb")
    assert [level_of(data[:size]) for size in range(20)] == [0] * 18 + [200] * 2


def test_a_named_request_has_auth_revision_name_and_kind_before_its_body():
    for identity, wanted in (
        (Identity("é", 7), "0000000000000007 0002 c3a9"),
        (Identity("a", UNCHECKED), "ffffffffffffffff 0001 61"),
        (SERVER, "0000000000000000 0000"),
    ):
        assert encode_as(identity, Kind.TXN, b"\xbb") == bytes.fromhex(f"{wanted} 03 bb")


def test_all_founders_start_after_the_same_committed_entry():
    for voters in permutations((1, 2, 3)):
        assert first_position(voters) == SnapshotMeta(1, 1, ConfState(voters=(1, 2, 3)))
    assert HardState(term=1, vote=0, commit=1) == FIRST_HARD_STATE


def test_the_incarnations_of_an_id_are_found_in_order_among_any_other_entries():
    dir_incarnations = [(DirectoryIncarnation(2, 8), True), (DirectoryIncarnation(1, 9), False)]
    first, second = (
        encode_dir_incarnation(5, dir_incarnation, new=new)
        for dir_incarnation, new in dir_incarnations
    )
    others = [
        encode_dir_incarnation(member, DirectoryIncarnation(3, 3), new=True) for member in (4, 6)
    ]
    bodies = [first, *others, b"\xff", b"{}", b"[]", b"[" * 100_000, second]
    entries = [
        (1, NORMAL, b""),
        (1, CONF_CHANGE, encode(Kind.DIR_INCARNATION, first)),
        (1, NORMAL, encode(Kind.PUBLISH, first)),
        *((1, NORMAL, encode(Kind.DIR_INCARNATION, body)) for body in bodies),
    ]
    assert dir_incarnations_in(entries, 5) == dir_incarnations
