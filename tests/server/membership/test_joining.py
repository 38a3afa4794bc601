"""What a member without data does next, for every list of two members."""

from itertools import product

from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.membership.joining import Add, Refuse, Replace, Start, next_step

OWN, RIVAL = DirectoryIncarnation(1, 7), DirectoryIncarnation(1, 8)


def variants(member_id, dir_incarnations):
    return [
        MemberInfo(member_id, name, (url,), clients, dir_incarnation=dir_incarnation)
        for name, url, clients, dir_incarnation in product(
            ("", "own", "owner"), ("here", "there"), ((), ("c",)), dir_incarnations
        )
    ]


def is_here(member):
    return "here" in member.peer_urls


def test_a_directory_whose_incarnation_is_recorded_starts_under_that_id_whatever_else_is_listed():
    for pair in product(variants(1, [None, RIVAL]), variants(2, [OWN])):
        for members in (pair, pair[::-1]):
            assert next_step(iter(members), "own", is_here, OWN) == Start(2)


def test_any_other_directory_takes_only_an_id_that_has_its_name_or_url_and_has_never_served():
    unclaimed = [None, RIVAL]
    for *members, dir_incarnation in product(
        variants(0xA1, unclaimed), variants(0xB2, unclaimed), (None, OWN)
    ):
        step = next_step(iter(members), "own", is_here, dir_incarnation)
        match [each for each in members if each.name == "own" or is_here(each)]:
            case []:
                assert step == Add()
            case [MemberInfo(name="", client_urls=()) as added]:
                assert step == Start(added.id)
            case [served]:
                assert step == Replace(served)
            case _:
                assert isinstance(step, Refuse) and "a1 and b2" in step.reason
