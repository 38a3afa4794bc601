"""Entries that name their caller: the short way reads what the long way reads."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from kvstore.api.errors import EtcdError
from kvstore.server.auth.tokens import Identity
from kvstore.server.node.as_user import decode_as, encode_as, find_request
from kvstore.server.node.request import HEADER_SIZE, Kind, encode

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
