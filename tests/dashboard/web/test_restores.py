"""A restore reuses revisions. No page takes the new history for the old one."""

import pytest
from playwright.sync_api import expect

from tests.dashboard.monitor.shell import WAIT_S
from tests.dashboard.web.dashboards import button


@pytest.fixture(scope="module")
def cluster(member):
    return member[0]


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
