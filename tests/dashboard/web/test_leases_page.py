"""The page "Leases" lists all that there is, or says what it leaves out."""

import pytest
from playwright.sync_api import expect

from kvstore.client import Put
from kvstore.dashboard.leases import MANY_KEYS, MAX_LOCKS, PAGE, SEARCHED_LEASES
from kvstore.pb import rpc_pb2
from tests.dashboard.web.dashboards import ON_ONE_SERVER, button


@pytest.fixture
def grant(client):
    """Grants leases with the given ids, and revokes them after the test."""
    granted = []

    def grant(*ids):
        for id_ in ids:
            client.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=id_, TTL=3600))
            granted.append(id_)

    yield grant
    for id_ in granted:
        client.call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=id_))


@ON_ONE_SERVER
def test_a_lock_on_another_page_is_found_up_to_the_limit(ui, client, grant, visit):
    grant(*range(1, SEARCHED_LEASES + 1))
    client.put(f"job/{SEARCHED_LEASES:x}", lease=SEARCHED_LEASES)
    page = visit(ui, "leases")
    expect(page.get_by_label("Locks").locator("h3")).to_have_text(["job"])
    grant(SEARCHED_LEASES + 1)
    main = page.locator("main")
    expect(main).to_contain_text(f"Not searched: {SEARCHED_LEASES + 1 - PAGE} leases")
    expect(main).not_to_contain_text("There are none")


@ON_ONE_SERVER
def test_names_beyond_the_limit_are_counted(ui, client, grant, visit):
    grant(1)
    client.txn(then=[Put(f"job{number}/1", "", lease=1) for number in range(MAX_LOCKS + 2)])
    expect(visit(ui, "leases").locator("main")).to_contain_text("Not listed: 2 more names")


@ON_ONE_SERVER
def test_registrations_are_not_said_to_hold_or_wait(ui, client, grant, visit):
    grant(1, 2)
    for id_ in (1, 2):
        client.put(f"services/web/{id_}", f"10.0.0.{id_}", lease=id_)
    queue = visit(ui, "leases").get_by_label("Locks")
    expect(queue.locator(".badge")).to_have_text(["oldest", "newer"])


def test_more_keys_of_a_lease_are_listed_on_request_and_cached_ones_are_dated(
    ui, client, grant, visit
):
    grant(0xAB)
    client.txn(then=[Put(f"key{number}", "", lease=0xAB) for number in range(7)])
    table = visit(ui, "leases").get_by_label("Leases")
    button(table, "and 2 more").click()
    expect(table.get_by_role("link")).to_have_text([f"key{number}" for number in range(7)])
    for start in range(0, MANY_KEYS, 100):
        client.txn(then=[Put(f"many{start + number}", "", lease=0xAB) for number in range(100)])
    expect(table).to_contain_text(" s ago")
    button(table, "and 902 more").click()
    expect(table.get_by_role("link")).to_have_count(205)


@ON_ONE_SERVER
def test_a_failed_read_marks_the_leases_and_a_failed_search_drops_them(ui, grant, visit):
    grant(1)
    page = visit(ui, "leases")
    expect(page.get_by_role("heading", name="1 lease")).to_be_visible()
    page.route("**/api/leases", lambda request: request.abort())
    expect(page.get_by_role("alert")).to_contain_text("may be outdated")
    page.get_by_label("Lease id").fill("ff")
    expect(page.get_by_label("Leases")).to_have_count(0)


def test_a_revocation_takes_no_key_that_was_attached_after_the_count(ui, client, visit):
    lease = client.lease(600, renew=False)
    client.put("counted", "", lease=lease)
    page = visit(ui, "leases")
    page.get_by_label(f"Revoke {lease.id:x}").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("delete 1 key?")
    client.put("late", "", lease=lease)
    button(dialog, "Revoke").click()
    expect(dialog).to_contain_text("nothing was revoked")
    expect(dialog).to_contain_text("delete 2 keys?")
    assert client.get("late").count == 1
    button(dialog, "Revoke").click()
    expect(page.get_by_role("status")).to_contain_text("Revoked")
    assert client.get("", prefix=True).count == 0
