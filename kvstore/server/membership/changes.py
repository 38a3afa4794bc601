"""The format of member list changes in the log: UTF-8 JSON objects.

    add              {"id", "peer_urls", "is_learner", "max_learners"}
    remove, promote  {"id"}
    update           {"id", "peer_urls"}
    publish          {"id", "name", "client_urls"}
    incarnation      {"id", "claim", "new"}

The cluster level is a decimal number.

An addition carries its proposer's limit on learners (CLU-06): members may have different settings
but must apply it alike. All `decode` functions raise ValueError, KeyError or TypeError for anything
that the member list cannot hold, so that changing the list cannot fail halfway.
"""

import json
from typing import Any

from kvstore.server.formats import LEVEL
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.membership.incarnation import DirectoryIncarnation, parse_dir_incarnation


def encode_add(info: MemberInfo, max_learners: int) -> bytes:
    record = {
        "id": info.id,
        "peer_urls": info.peer_urls,
        "is_learner": info.is_learner,
        "max_learners": max_learners,
    }
    return json.dumps(record).encode()


def decode_add(body: bytes) -> tuple[MemberInfo, int]:
    """Return the new member and the limit on learners."""
    record = json.loads(body)
    info = MemberInfo(_id(record), "", _urls(record["peer_urls"]), (), bool(record["is_learner"]))
    return info, int(record["max_learners"])


def encode_id(member_id: int) -> bytes:
    return json.dumps({"id": member_id}).encode()


def decode_id(body: bytes) -> int:
    return _id(json.loads(body))


def encode_update(member_id: int, peer_urls: tuple[str, ...]) -> bytes:
    return json.dumps({"id": member_id, "peer_urls": peer_urls}).encode()


def decode_update(body: bytes) -> tuple[int, tuple[str, ...]]:
    record = json.loads(body)
    return _id(record), _urls(record["peer_urls"])


def encode_publish(member_id: int, name: str, client_urls: tuple[str, ...]) -> bytes:
    return json.dumps({"id": member_id, "name": name, "client_urls": client_urls}).encode()


def decode_publish(body: bytes) -> tuple[int, str, tuple[str, ...]]:
    record = json.loads(body)
    return _id(record), _text(record["name"]), _urls(record["client_urls"])


def encode_dir_incarnation(
    member_id: int, incarnation: DirectoryIncarnation, *, new: bool
) -> bytes:
    return json.dumps({"id": member_id, "claim": incarnation, "new": new}).encode()


def decode_dir_incarnation(body: bytes) -> tuple[int, DirectoryIncarnation, bool]:
    """Return member id, directory incarnation, and whether the directory awaits admission."""
    record = json.loads(body)
    return _id(record), parse_dir_incarnation(record["claim"]), bool(record["new"])


def encode_level(level: int) -> bytes:
    return str(level).encode()


def decode_level(body: bytes) -> int:
    """Return the level on which a leader has decided.

    The entry also needs that level, so a member that does not support it never gets here.
    """
    level = int(body)
    if not 0 < level <= LEVEL:
        raise ValueError(f"{level} is not a cluster level")
    return level


def _id(record: Any) -> int:
    member_id = record["id"]
    if not isinstance(member_id, int) or not 0 < member_id < 1 << 64:
        raise ValueError(f"member id {member_id!r} is not in 1..2**64-1")
    return member_id


def _urls(value: Any) -> tuple[str, ...]:
    if not isinstance(value, list):
        raise TypeError("URLs are not a list")
    return tuple(_text(url) for url in value)


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{value!r} is not a string")
    value.encode()  # JSON allows lone surrogates, which cannot be encoded in a response
    return value
