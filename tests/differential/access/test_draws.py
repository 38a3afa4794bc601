"""The draws cover the whole API, and the known differences hide no unlisted access."""

import re
from ipaddress import ip_address
from pathlib import Path
from random import Random

import grpc
import pytest
from google.protobuf import json_format

from kvstore.api import errors
from kvstore.pb.fields import is_repeated
from kvstore.server.auth.checks import RULES
from tests.differential.access import fields, known, sides
from tests.differential.access.callers import draw_caller
from tests.differential.access.fields import EXCLUDED, Symbol, name_of, values_of
from tests.differential.access.requests import RPCS, Form, draw, draw_round
from tests.differential.sides import Failure

COMPATIBILITY = Path(__file__).parents[3] / "docs/reference/compatibility.md"


def forms_in(descriptor, drawn):
    for field in descriptor.fields:
        if field.name not in drawn:
            yield name_of(field), Form.ABSENT
            continue
        for value in drawn[field.name] if is_repeated(field) else [drawn[field.name]]:
            if field.message_type:
                yield from forms_in(field.message_type, value)
                yield name_of(field), Form.ORDINARY
            is_wrong = not value if field.message_type else value in values_of(field).wrong
            yield name_of(field), Form.WRONG if is_wrong else Form.ORDINARY


def fields_in(descriptor):
    found = list(descriptor.fields)
    for field in found:
        inner = field.message_type.fields if field.message_type else ()
        found += [each for each in inner if each not in found]
    return {name_of(field) for field in found}


@pytest.mark.parametrize("seed", range(3))
def test_a_round_sends_every_field_of_every_rpc_absent_ordinary_and_wrong(seed):
    requests = draw_round(Random(seed))
    assert {request.rpc.path for request in requests} >= RULES.keys()
    assert all(EXCLUDED.values()), "an excluded field needs a reason"
    for name, rpc in RPCS.items():
        descriptor = rpc.request.DESCRIPTOR
        sent = {each for r in requests if r.name == name for each in forms_in(descriptor, r.fields)}
        due = {(field, form) for field in fields_in(descriptor) - EXCLUDED.keys() for form in Form}
        assert due - sent == set(), name


def test_a_field_without_values_fails_the_draw_unless_it_is_excluded(monkeypatch):
    monkeypatch.delitem(fields.VALUES, "limit")
    with pytest.raises(LookupError, match=r"RangeRequest\.limit needs values"):
        draw_round(Random(0))
    monkeypatch.setitem(EXCLUDED, "RangeRequest.limit", "a reason")
    assert not any("limit" in request.fields for request in draw_round(Random(0)))


def test_both_encodings_of_a_request_mean_the_same_to_protobuf():
    symbols = dict.fromkeys(Symbol, 7)
    for request in draw_round(Random(0)):
        try:
            parsed = json_format.Parse(request.as_json(symbols), request.rpc.request())
        except json_format.ParseError as error:
            assert "true or false" in str(error)
        else:
            assert parsed == request.parsed(symbols)


def test_drawn_urls_stay_on_loopback():
    random = Random(0)
    urls = [url for _ in range(300) for url in draw(random, "MemberAdd").parsed().peerURLs]
    for url in filter(None, [*urls, *fields.VALUES["peerURLs"].wrong]):
        assert ip_address(re.fullmatch(r"(?:\w+://)?(.*):.*", url)[1]).is_loopback


def test_each_difference_from_the_announced_etcd_is_in_the_manual():
    page = COMPATIBILITY.read_text()
    entries = sides.WITHHELD + sides.REPLACED + sides.REPEATED + sides.EXCUSED
    lasting = [entry.name for entry in entries if entry.until == known.ALWAYS]
    assert [name for name in lasting if f"| {name} |" not in page] == []


def test_serving_what_etcd_denies_is_neither_excused_nor_withheld():
    random = Random(0)
    denial = Failure(grpc.StatusCode.PERMISSION_DENIED, errors.PERMISSION_DENIED.message)
    for request in draw_round(random):
        case = known.Case(request, draw_caller(random), request.rpc.response(), denial)
        assert not any(entry.applies(case) for entry in known.WITHHELD + sides.EXCUSED), request
