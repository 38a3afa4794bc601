"""Large unary responses that nobody reads are bounded for the whole member."""

import asyncio

from kvstore.server.front.unread import (
    ALL_BYTES,
    OWN_BYTES,
    REVIEW_S,
    SMALL_BYTES,
    STALL_S,
    Unread,
    UnreadResponses,
)


class Member:
    def __init__(self):
        self.now = 0.0
        self.unread = UnreadResponses(lambda: self.now)
        self.left = {}
        self.aborted = []

    def respond(self, client, size):
        self.left[client] = size
        response = Unread(
            client, size, lambda: self.left[client], lambda: self.aborted.append(client)
        )
        self.unread.add(response)
        return response


def test_a_client_with_unread_responses_waits_before_the_others_do():
    member = Member()
    response = member.respond("idle", OWN_BYTES)
    assert not member.unread.has_room("idle")
    assert member.unread.has_room("other")
    member.unread.discard(response)
    assert member.unread.has_room("idle")


def test_no_response_is_aborted_for_the_sake_of_its_own_client():
    member = Member()
    member.respond("idle", ALL_BYTES)
    member.now += 100 * STALL_S
    assert not member.unread.has_room("idle")
    assert member.aborted == []


def test_stalled_responses_are_aborted_only_until_a_waiting_client_has_room():
    member = Member()
    for client in ("first", "second", "third"):
        member.respond(client, ALL_BYTES // 2)
    member.now += STALL_S - 0.1
    assert not member.unread.has_room("other")
    member.now += 0.1
    assert member.unread.has_room("other")
    assert member.aborted == ["first", "second"]


def test_a_slow_download_of_a_huge_response_is_not_aborted_and_stops_nobody():
    member = Member()
    member.respond("slow", 10 * ALL_BYTES)
    assert not member.unread.has_room("other")
    for _ in range(10):
        member.now += STALL_S
        member.left["slow"] -= 1
        assert member.unread.has_room("other")
    assert member.aborted == []


def test_a_download_that_has_stopped_counts_in_full_again():
    member = Member()
    member.respond("stopped", ALL_BYTES)
    assert not member.unread.has_room("other")
    member.now += REVIEW_S
    member.left["stopped"] -= 1
    assert member.unread.has_room("other")
    member.now += REVIEW_S
    member.respond("new", OWN_BYTES)
    assert not member.unread.has_room("other")


def test_small_responses_do_not_count():
    member = Member()
    member.respond("idle", SMALL_BYTES)
    assert member.unread.total == 0


def test_the_newest_waiting_stream_gets_the_room_first():
    async def scenario():
        member = Member()
        response = member.respond("idle", ALL_BYTES)
        served = []

        async def wait(number):
            await member.unread.wait_for_room()
            served.append(number)

        tasks = [asyncio.create_task(wait(number)) for number in range(4)]
        await asyncio.sleep(0)
        tasks.pop().cancel()
        assert served == []
        member.unread.discard(response)
        await asyncio.gather(*tasks)
        assert served == [2, 1, 0]

    asyncio.run(scenario())
