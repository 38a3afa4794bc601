"""The format of member list changes in the log, which members of all releases must read alike."""

import json

import pytest

from kvstore.server.formats import LEVELS
from kvstore.server.membership import changes
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.membership.incarnation import DirectoryIncarnation

URLS = ("http://b:1", "http://ä:2")
BAD_URLS = ("http://a:1", {}, None, [1], ["http://a:1", "\ud800"])
BAD = {
    "id": (0, -1, 2**64, 2**65, 1.0, "1", None),
    "name": (1, None, ["a"], "\ud800"),
    "peer_urls": BAD_URLS,
    "client_urls": BAD_URLS,
    "max_learners": (None, "many"),
    "claim": (None, [1], [1, 2, 3], [-1, 1], [1, 2**64]),
}


def entries(member, flag):
    """Return each kind's decoder, body, fields besides the id, and decoded value."""
    info, dir_incarnation, urls = (
        MemberInfo(member, "", URLS, (), flag),
        DirectoryIncarnation(3, 4),
        list(URLS),
    )
    return [
        (
            changes.decode_add,
            changes.encode_add(info, 2),
            {"peer_urls": urls, "is_learner": flag, "max_learners": 2},
            (info, 2),
        ),
        (changes.decode_id, changes.encode_id(member), {}, member),
        (
            changes.decode_update,
            changes.encode_update(member, URLS),
            {"peer_urls": urls},
            (member, URLS),
        ),
        (
            changes.decode_publish,
            changes.encode_publish(member, "zoë", URLS),
            {"name": "zoë", "client_urls": urls},
            (member, "zoë", URLS),
        ),
        (
            changes.decode_dir_incarnation,
            changes.encode_dir_incarnation(member, dir_incarnation, new=flag),
            {"claim": [3, 4], "new": flag},
            (member, dir_incarnation, flag),
        ),
    ]


@pytest.mark.parametrize(("member", "flag"), [(1, False), (2**64 - 1, True)])
def test_each_change_is_written_with_its_documented_fields_and_read_back(member, flag):
    for decode, body, fields, value in entries(member, flag):
        assert json.loads(body) == {"id": member} | fields
        assert decode(body) == value


def test_a_change_is_refused_if_a_field_is_missing_or_does_not_fit_the_member_list():
    for decode, body, _, _ in entries(1, True):
        record = json.loads(body)
        for name in record:
            without = {key: value for key, value in record.items() if key != name}
            for bad in (without, *(record | {name: value} for value in BAD.get(name, ()))):
                with pytest.raises((ValueError, KeyError, TypeError)):
                    decode(json.dumps(bad).encode())


def test_the_error_names_what_does_not_fit():
    for fields, fact in (((-7, "a", ()), "-7"), ((1, 42, ()), "42"), ((1, "a", 1), "URLs")):
        with pytest.raises((ValueError, TypeError), match=fact):
            changes.decode_publish(changes.encode_publish(*fields))


def test_a_level_is_a_decimal_number_that_this_release_supports():
    for level in LEVELS:
        assert changes.encode_level(level) == b"%d" % level
        assert changes.decode_level(b"%d" % level) == level
    for text in ("0", str(max(LEVELS) + 1), "3.6.0"):
        with pytest.raises(ValueError, match=text):
            changes.decode_level(text.encode())
