"""A restore reuses revisions. No page takes the new history for the old one."""

import pytest
from playwright.sync_api import expect

from kvstore.client import Put
from kvstore.cluster.processes.launch import wait_until
from kvstore.dashboard.leases import MANY_KEYS
from tests.dashboard.monitor.shell import WAIT_S
from tests.dashboard.web.dashboards import button


@pytest.fixture(scope="module")
def cluster(member):
    return member[0]


def hide(page, hidden):
    """Stop or resume the page's polling, as a browser does for a tab in the background."""
    script = "value => Object.defineProperty(document, 'hidden', {value, configurable: true})"
    page.evaluate(f"({script})({str(hidden).lower()}) && null")


def test_no_write_replaces_another_value_at_the_same_revision(cluster, ui, client, visit):
    first = client.put("key", "first").header.revision
    snapshot = cluster.snapshot()
    revision = client.put("key", "seen").header.revision
    saving, deleting, restoring = (visit(ui, "keys?key=key") for _ in range(3))
    button(saving, "Edit").click()
    saving.get_by_label("New value").fill("mine")
    button(deleting, "Delete").click()
    button(restoring, f"Restore revision {first}").click()
    for page in (deleting, restoring):
        expect(page.get_by_role("dialog")).to_be_visible()
    cluster.rollback(snapshot)
    assert cluster.client(timeout_s=WAIT_S).put("key", "theirs").header.revision == revision
    for page, action in ((saving, "Save"), (deleting, "Delete 1 key"), (restoring, "Restore")):
        button(page, action).click()
        expect(page.get_by_text("so nothing was written")).to_be_visible()
    expect(saving.get_by_label("Difference")).to_have_text("- seen+ theirs")
    button(saving, f"Replace revision {revision:,} with my draft").click()
    expect(saving.get_by_label("Value", exact=True)).to_have_text("mine")


def test_pages_notice_a_restore_although_the_revision_is_back(cluster, ui, client, visit):
    for _ in range(20):  # on etcd, only the shorter log gives this restore away
        client.put("folder/kept", "")
    snapshot = cluster.snapshot()
    live, space = visit(ui, "live"), visit(ui, "space")
    events = live.get_by_label("Events")
    expect(events).to_contain_text("Watching")
    client.put("gone", "")
    client.delete("gone")
    revision = client.put("key", "old").header.revision
    expect(events).to_contain_text("3 events")
    live.get_by_role("link", name="Leases").click()
    button(space, "Measure").click()
    expect(space.get_by_label("Largest keys")).to_be_visible()
    keys = visit(ui, "keys?key=key")
    deleted, history = keys.get_by_label("Deleted keys"), keys.get_by_label("History")
    button(keys, "Show deleted keys").click()
    expect(deleted).to_contain_text("gone")
    expect(history.locator(".preview")).to_have_text(["old"])
    keys.get_by_role("treeitem").first.press("Delete")
    expect(keys.get_by_role("dialog")).to_contain_text("Delete 1 key?")

    for page in (live, space, keys):
        hide(page, True)
    cluster.rollback(snapshot)
    restored = cluster.client(timeout_s=WAIT_S)
    restored.put("folder/added", "")
    restored.put("other", "")
    assert restored.put("key", "new").header.revision == revision
    button(keys, "Delete 1 key").click()
    expect(keys.get_by_role("dialog")).to_contain_text("restored after the count")
    button(keys, "Cancel").click()
    live.go_back()
    expect(events).to_contain_text(f"up to revision {revision:,} may be missing")
    for page in (space, keys):
        hide(page, False)
    expect(deleted).to_contain_text("There are none")
    expect(history.locator(".preview")).to_have_text(["new"])
    expect(keys.get_by_label("Value", exact=True)).to_have_text("new")
    expect(keys.get_by_role("tree")).to_contain_text("other")
    expect(space.get_by_role("alert")).to_contain_text("has been restored")


def test_a_restore_drops_the_cached_keys_of_a_lease_and_a_restart_is_none(cluster, ui, client):
    lease = client.lease(600, renew=False)
    snapshot = cluster.snapshot()
    for start in range(0, MANY_KEYS + 1, 100):
        client.txn(then=[Put(f"many{start + number}", "", lease=lease) for number in range(100)])
    before = ui.call("count", prefix="many")["restores"]
    cluster.kill(0)
    cluster.start()
    await_restores(ui, before)
    assert ui.call("leases")["leases"][0]["count"] > MANY_KEYS
    cluster.rollback(snapshot)
    await_restores(ui, before + 1)
    assert ui.call("leases")["leases"][0]["count"] == 0


def await_restores(ui, count):
    def is_counted():
        state = ui.call("cluster")
        return state["quorum"] and state["restores"] == count

    wait_until(is_counted, WAIT_S, f"{count} restores")
