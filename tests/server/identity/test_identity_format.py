"""The JSON of identities and introductions, which data directories and other releases hold."""

import json
from dataclasses import replace
from itertools import product

import pytest

from kvstore.server.identity.values import (
    FORCED,
    UNNAMED,
    ClusterIncarnation,
    Identity,
    Introduction,
    decode_identity,
    decode_introduction,
    encode,
)
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.membership.terms import Position

CLUSTER_INCARNATION = ClusterIncarnation(104, True, FORCED, ((105, 106),), 107)
IDENTITY = Identity(
    101,
    DirectoryIncarnation(102, 103),
    CLUSTER_INCARNATION,
    "s",
    (108, 109),
    ("u", "v"),
    True,
    (110, 111),
    provisional=True,
    forced=True,
)
STORED = (
    b'{"directory":101,"claim":[102,103],"history":{"id":104,"inherited":true,"seed":"forced",'
    b'"founders":[[105,106]],"founded_ms":107},"seed":"s","pledge":[108,109],"urls":["u","v"],'
    b'"moved":true,"earlier":[110,111],"provisional":true,"forced":true}'
)
INTRODUCTION = Introduction(
    IDENTITY,
    process=112,
    recorded=DirectoryIncarnation(113, 114),
    granted=115,
    voters=116,
    started=True,
    removed=True,
    connected=117,
    committed=Position(118, 119),
    requested_entry=Position(120, 121),
    has_quorum=True,
    elsewhere=((122, "w"),),
    offered=123,
    logged=DirectoryIncarnation(124, 125),
    has_data=False,
)
SENT = (
    b'{"identity":%s,"process":112,"recorded":[113,114],"granted":115,"voters":116,"started":true,'
    b'"removed":true,"connected":117,"committed":[118,119],"answer":[120,121],"has_quorum":true,'
    b'"elsewhere":[[122,"w"]],"offered":123,"logged":[124,125],"has_data":false}' % STORED
)
OPTIONAL = {"offered": 0, "logged": None, "provisional": False, "forced": True, "has_data": True}


def test_every_field_keeps_its_name_and_form():
    assert (encode(IDENTITY), encode(INTRODUCTION)) == (STORED, SENT)
    assert (decode_identity(STORED), decode_introduction(SENT)) == (IDENTITY, INTRODUCTION)


def test_absent_empty_and_false_values_stay_apart():
    for cluster_incarnation, seed, started, has_quorum in product(
        (None, ClusterIncarnation(1)), (None, ""), (False, True), (False, True)
    ):
        identity = Identity(0, DirectoryIncarnation(0, 0), cluster_incarnation, seed)
        sent = Introduction(identity, 0, started=started, has_quorum=has_quorum)
        assert decode_introduction(encode(sent)) == sent


@pytest.mark.parametrize("more", [{}, {"level": 4}], ids=["0.5.0", "0.11.0"])
def test_a_directory_of_an_earlier_release_keeps_its_unnamed_cluster_incarnation(more):
    cluster_incarnation = {"id": 0, "inherited": True, "seed": "", "founders": []} | more
    found = decode_identity(
        json.dumps(json.loads(STORED) | {"history": cluster_incarnation}).encode()
    )
    assert found.cluster_incarnation == UNNAMED


def test_only_the_fields_that_earlier_releases_do_not_send_may_be_missing():
    for decode, data in ((decode_identity, STORED), (decode_introduction, SENT)):
        for name in json.loads(data):
            record = json.loads(data)
            record["unknown"] = record.pop(name)
            without = json.dumps(record).encode()
            if name in OPTIONAL:
                assert decode(without) == replace(decode(data), **{name: OPTIONAL[name]})
            else:
                with pytest.raises(ValueError, match=name):
                    decode(without)


@pytest.mark.parametrize(("seed", "forced"), [("forced", True), ("", False), ("digest", False)])
def test_the_flag_counts_as_left_over_in_a_cluster_that_an_earlier_release_forced(seed, forced):
    record = json.loads(STORED)
    del record["forced"]
    record["history"]["seed"] = seed
    assert decode_identity(json.dumps(record).encode()).forced == forced


def test_every_number_is_an_unsigned_integer_of_64_bits():
    for number in range(101, 126):
        for good in (0, 2**64 - 1):
            data = SENT.replace(b"%d" % number, b"%d" % good)
            assert encode(decode_introduction(data)) == data
        for bad in (-7, 2**64, 2**65, 1.0, True, None, "7" * 1000):
            with pytest.raises(ValueError, match=str(bad)[:20]) as caught:
                decode_introduction(SENT.replace(b"%d" % number, json.dumps(bad).encode()))
            assert len(str(caught.value)) < 200


def test_anything_but_an_object_is_refused():
    others = (b"", b"\xff", b"[]", b"null", b"[" * 100_000)
    for decode, data in product((decode_identity, decode_introduction), others):
        with pytest.raises(ValueError):  # noqa: PT011 - the texts are those of the parser
            decode(data)
