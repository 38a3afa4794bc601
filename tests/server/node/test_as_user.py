"""Entries that name their caller: how they are read, and which of them are refused."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.api.errors import (
    AUTH_OLD_REVISION,
    PERMISSION_DENIED,
    UNREADABLE_ENTRY,
    USER_EMPTY,
    EtcdError,
)
from kvstore.server.auth.tokens import Identity
from kvstore.server.membership.changes import encode_publish, encode_update
from kvstore.server.node.as_user import (
    SERVER,
    UNCHECKED,
    check,
    decode_as,
    encode_as,
    find_request,
    user_of,
)
from kvstore.server.node.request import HEADER_SIZE, Kind, encode
from tests.server.node.replica import (
    Replica,
    absent,
    alarm,
    auth,
    compact,
    delete,
    get_op,
    grant,
    put,
    put_op,
    revoke,
    sent_by,
    txn,
)

REVISIONS = st.integers(0, 3)
CHANGES = st.lists(st.tuples(st.integers(0, 60), st.integers(0, 255)), max_size=3)


@given(
    identity=st.builds(Identity, st.text(max_size=12), REVISIONS),
    kind=st.sampled_from([Kind.PUT, Kind.TXN, Kind.DELETE_RANGE]),
    body=st.binary(max_size=12),
    cut=st.integers(0, 60),
    changes=CHANGES,
    revision=REVISIONS,
)
def test_the_short_way_finds_the_same_request(
    identity: Identity,
    kind: Kind,
    body: bytes,
    cut: int,
    changes: list[tuple[int, int]],
    revision: int,
) -> None:
    """Members take either way, by their own quota, so a damaged entry must not tell them apart."""
    entry = bytearray(encode(Kind.AS_USER, encode_as(identity, kind, body)))
    for at, byte in changes:
        entry[at % len(entry)] = byte
    data = bytes(entry[: len(entry) - cut] if cut < len(entry) - HEADER_SIZE else entry)
    start = find_request(data, revision)
    if not start:
        untouched = data == entry and not changes
        assert not (untouched and identity.user.isascii() and identity.user) or (
            identity.revision != revision
        )
        return
    try:
        found, inner = decode_as(data)
    except EtcdError:
        assert data[start - 1] not in (Kind.PUT, Kind.TXN)
        return
    assert found.revision == revision
    assert (inner[0], inner[HEADER_SIZE:]) == (data[start - 1], data[start:])


@pytest.mark.parametrize("name", ["", "a", "alice", "é", "aé"])
def test_an_entry_is_readable_from_its_inner_kind_on(name):
    identity = Identity(name, 7)
    whole = encode(Kind.AS_USER, encode_as(identity, Kind.PUT, b"\xffbody"), 3, 4, level=5)
    start = whole.index(b"\xffbody")
    for size in range(HEADER_SIZE, start):
        assert find_request(whole[:size], 7) == 0
        assert refusal(decode_as, whole[:size]) is UNREADABLE_ENTRY
    for size in range(start, len(whole) + 1):
        data = whole[:size]
        assert decode_as(data) == (identity, encode(Kind.PUT, data[start:], 3, 4, level=5))
        found = start if name and name.isascii() else 0
        assert [find_request(data, revision) for revision in (6, 7, 8)] == [0, found, 0]
        assert user_of(data, start) == name
        assert find_request(bytes([Kind.PUT]) + data[1:], 7) == 0


def test_a_name_that_is_not_text_makes_an_entry_unreadable():
    for name in (b"\xffyz", b"xy\xff"):
        data = encode(*sent_by(Identity("xyz", 7), put())).replace(b"xyz", name)
        assert (find_request(data, 7), refusal(decode_as, data)) == (0, UNREADABLE_ENTRY)


def refusal(function, *arguments):
    try:
        function(*arguments)
    except EtcdError as error:
        return error.status
    return None


DENIED, OLD = PERMISSION_DENIED, AUTH_OLD_REVISION
RULES = [
    # The request, and its refusal for alice, for alice with an old revision, and without a name.
    (put(b"a", prev_kv=True), None, OLD, USER_EMPTY),
    (put(b"a"), None, OLD, USER_EMPTY),
    (put(b"x", prev_kv=True), DENIED, OLD, USER_EMPTY),
    (put(b"x", bytes(16_384)), DENIED, OLD, USER_EMPTY),
    (put(b"x" * 128), DENIED, OLD, USER_EMPTY),
    (put(b"a", lease=5), DENIED, OLD, USER_EMPTY),
    (delete(b"a"), None, OLD, USER_EMPTY),
    (delete(b"a", range_end=b"z"), DENIED, OLD, USER_EMPTY),
    (txn([absent()], [put_op()]), None, OLD, USER_EMPTY),
    (txn([absent()], [put_op(lease=5)]), DENIED, OLD, USER_EMPTY),
    (txn([], [get_op(b"x")]), DENIED, OLD, USER_EMPTY),
    (compact(1), DENIED, DENIED, USER_EMPTY),
    (grant(6), None, None, USER_EMPTY),
    (revoke(5), DENIED, OLD, USER_EMPTY),
    (alarm("GET"), None, None, USER_EMPTY),
    (alarm("ACTIVATE"), DENIED, DENIED, None),
    (alarm("DEACTIVATE"), DENIED, DENIED, USER_EMPTY),
    ((Kind.MEMBER_UPDATE, encode_update(2, ("http://p:1",))), DENIED, DENIED, USER_EMPTY),
    (auth("RoleAdd", name="new"), DENIED, DENIED, USER_EMPTY),
    ((Kind.PUBLISH, encode_publish(2, "m", ())), None, None, None),
]


def test_only_requests_of_clients_and_publications_may_have_a_name():
    allowed = {request[0] for request, *_ in RULES}
    for kind in range(256):
        data = encode(*sent_by(SERVER, (kind, b"")))
        assert refusal(decode_as, data) is (None if kind in allowed else UNREADABLE_ENTRY)


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule[0][0].name)
def test_a_request_is_checked_again_when_its_entry_is_applied(rule):
    """AUT-19: lease 5 has a key that alice may not write."""
    request, present, outdated, nameless = rule
    replica = Replica()
    replica.replay(grant(5), put(b"x", lease=5))
    alice = replica.enable_auth()
    for identity, wanted in (
        (alice, present),
        (Identity("alice", UNCHECKED), present),
        (Identity("alice", alice.revision - 1), outdated),
        (None, nameless),
        (Identity("root", alice.revision), None),
        (SERVER, None),
        (Identity("", 0), None),
    ):
        assert refusal(check, replica.applier.users, identity, encode(*request)) is wanted, identity
        if wanted is not None:
            assert replica.ask(sent_by(identity, request) if identity else request) == [wanted]
    assert replica.store.revision == 2


def test_a_request_that_cannot_be_read_cannot_pass_the_check():
    replica = Replica()
    alice, users = replica.enable_auth(), replica.applier.users
    for kind in (Kind.PUT, Kind.TXN, Kind.DELETE_RANGE, Kind.LEASE_REVOKE, Kind.ALARM, Kind.AUTH):
        data = encode(kind, b"\xff")
        assert refusal(check, users, alice, data) is UNREADABLE_ENTRY
        nameless = UNREADABLE_ENTRY if kind in (Kind.ALARM, Kind.AUTH) else USER_EMPTY
        assert refusal(check, users, None, data) is nameless


def test_exactly_the_usual_writes_skip_the_check_at_an_unchanged_auth_revision():
    """Members of all releases must agree on them. Alice may use none of these keys."""
    replica = Replica()
    alice, users = replica.enable_auth(), replica.applier.users

    def skips(request):
        assert refusal(check, users, Identity("alice", UNCHECKED), encode(*request)) is DENIED
        return refusal(check, users, alice, encode(*request)) is None

    assert skips(put(b"x"))
    for compared, key in product((1, 123, 124), (1, 127, 128)):
        for value in (0, 1, 16_375 - key, 16_376 - key):
            request = txn([absent(b"x" * compared)], [put_op(b"y" * key, bytes(value))])
            usual = compared != 124 and key != 128 and value in (1, 16_375 - key)
            assert skips(request) == usual, (compared, key, value)
    compare, write, get = absent(b"x"), put_op(b"y"), get_op(b"x")
    odd_gets = [get_op(b"y")], [get_op(b"x", revision=1)], [get_op(b"x", serializable=True)]
    for parts in product(
        ([], [compare], [compare] * 2),
        ([get], [write], [write, put_op(b"z")], [put_op(b"y", lease=5)]),
        ([], [get], [get] * 2, [write], *odd_gets),
    ):
        assert skips(txn(*parts)) == (parts[:2] == ([compare], [write]) and parts[2] in ([], [get]))
    assert not skips((Kind.DELETE_RANGE, txn([compare], [write])[1]))
