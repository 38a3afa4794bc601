"""Large unary responses that nobody reads are bounded for the whole member."""

import asyncio

import pytest

from kvstore.server.front.unread import (
    ALL_BYTES,
    FIRST_WINDOW_S,
    OWN_BYTES,
    RESERVE_BYTES,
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
    member.now += FIRST_WINDOW_S
    assert not member.unread.has_room("other")
    member.now += STALL_S - 0.1
    assert not member.unread.has_room("other")
    member.now += 0.1
    assert member.unread.has_room("other")
    assert member.aborted == ["first", "second"]


def begin_downloads(member, clients, size):
    for client in clients:
        member.respond(client, size)
    member.now += FIRST_WINDOW_S
    assert not member.unread.has_room("other")


def test_slow_downloads_are_not_aborted_and_stop_nobody_however_many_they_are():
    member = Member()
    clients = [f"slow {number}" for number in range(100)]
    begin_downloads(member, clients, 10_000_000)
    for _ in range(10):
        member.now += REVIEW_S
        for client in clients:
            member.left[client] -= 1
        assert member.unread.has_room("other")
        member.now += STALL_S - 2 * REVIEW_S
        assert member.unread.has_room("other")
    assert member.aborted == []


def test_a_download_that_nobody_has_looked_at_yet_is_not_taken_for_stalled():
    member = Member()
    member.respond("slow", 10 * ALL_BYTES)
    member.now += 10 * STALL_S
    member.left["slow"] //= 2
    assert not member.unread.has_room("other")
    member.now += REVIEW_S
    member.left["slow"] -= 1
    assert member.unread.has_room("other")
    assert member.aborted == []


def test_a_response_that_the_member_is_still_preparing_is_not_aborted():
    member = Member()
    member.respond("gateway", ALL_BYTES)
    member.left["gateway"] = 0
    for _ in range(3):
        member.now += STALL_S
        assert not member.unread.has_room("other")
    assert member.aborted == []


def test_taking_a_first_window_is_not_reading():
    member = Member()
    member.respond("idle", ALL_BYTES)
    for _ in range(3):
        assert not member.unread.has_room("other")
        member.left["idle"] = ALL_BYTES // 2
        member.now += REVIEW_S


def test_a_download_that_has_stopped_counts_in_full_again():
    member = Member()
    begin_downloads(member, ["stopped"], ALL_BYTES)
    member.now += REVIEW_S
    member.left["stopped"] -= 1
    assert member.unread.has_room("stopped")
    member.now += STALL_S
    assert not member.unread.has_room("stopped")


@pytest.mark.parametrize("size", [50_000, 1_000_000, 4_000_000, 10_000_000])
def test_idle_clients_leave_room_for_responses_of_half_the_size_of_theirs(size):
    member = Member()
    while member.unread.has_room("next", size):
        member.respond(f"idle {len(member.left)}", size)
    assert member.unread.total < ALL_BYTES + RESERVE_BYTES
    assert member.unread.has_room("other", size // 2)
    assert member.aborted == []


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
            await member.unread.wait_for_room(ALL_BYTES)
            served.append(number)

        tasks = [asyncio.create_task(wait(number)) for number in range(4)]
        await asyncio.sleep(0)
        tasks.pop().cancel()
        assert served == []
        member.unread.discard(response)
        await asyncio.gather(*tasks)
        assert served == [2, 1, 0]

    asyncio.run(scenario())
