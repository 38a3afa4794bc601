"""What a page has read follows the store, or says that it is old."""

import signal

import pytest
from playwright.sync_api import expect

from kvstore.client import Put
from kvstore.cluster.processes.launch import wait_until
from kvstore.dashboard.keys import ROWS
from kvstore.testing import Cluster, User
from tests.dashboard.monitor.shell import WAIT_S
from tests.dashboard.web.dashboards import ON_ONE_SERVER, button, dashboard_of


def hide(page):
    """Stop the page's polling, as a browser does for a tab in the background."""
    page.evaluate("Object.defineProperty(document, 'hidden', {value: true})")


def fail(page, *calls):
    for name in calls:
        page.route(f"**/api/{name}", lambda request: request.abort())


def hold(page, call):
    """Leave the page's requests for a call unanswered. Return the list that collects them."""
    held = []
    page.route(f"**/api/{call}", lambda request: held.append(request))
    return held


def await_request(page, held):
    # Only a call to the page runs its route handlers.
    wait_until(lambda: bool(page.title() and held), WAIT_S, "the request")
    return held.pop(0)


def await_responses(page, call, count):
    for _ in range(count):
        page.wait_for_event("response", lambda response: response.url.endswith(f"/api/{call}"))


@pytest.fixture(scope="module")
def restricted(tmp_path_factory):
    """The dashboard of a user who may only read app/, and root's client."""
    directory = tmp_path_factory.mktemp("restricted")
    with Cluster(1, directory / "cluster", users={"app": User("secret", read="app/")}) as cluster:
        cluster.start()
        flags = ("--write", "--user=app:secret", "--dial-timeout=20s")
        with dashboard_of(cluster, directory, *flags) as ui:
            yield ui, cluster.client(timeout_s=WAIT_S)


def test_search_results_follow_changes(ui, client, visit):
    client.txn(then=[Put(name, "") for name in ("srch/a", "srch/b", "other")])
    page = visit(ui, "keys?search=srch")
    expect(page.get_by_role("treeitem")).to_have_text(["srch/a", "srch/b"])
    client.delete("srch/a")
    revision = client.put("srch/c", "").header.revision
    expect(page.get_by_role("treeitem")).to_have_text(["srch/b", "srch/c"])
    expect(page.get_by_label("Tree")).to_contain_text(f"As of revision {revision:,}")


@ON_ONE_SERVER
def test_enter_and_show_more_do_not_wait_for_the_next_refresh(ui, client, visit):
    client.txn(then=[Put(f"srch/{number:03}", "") for number in range(ROWS + 5)])
    page = visit(ui, "keys?search=srch")
    items = page.get_by_role("treeitem")
    expect(items).to_have_count(ROWS + 1)
    hide(page)
    client.compact(client.put("other", "").header.revision)
    page.get_by_text("Show more").click()
    expect(items).to_have_count(ROWS + 5)
    client.delete("srch/0", prefix=True)
    page.get_by_label("Search").press("Enter")
    expect(items).to_have_count(5)


def test_the_history_of_a_missing_key_shows_a_brief_life(ui, client, visit):
    page = visit(ui, "keys?key=brief")
    history = page.get_by_label("History")
    expect(history).to_contain_text("was compacted")
    for lives in (1, 2):
        client.put("brief", "")
        client.delete("brief")
        expect(history.locator("b")).to_have_text(["deleted", "v1"] * lives)


@ON_ONE_SERVER
def test_a_compaction_removes_an_open_version_and_the_deleted_keys(ui, client, visit):
    client.put("gone", "")
    client.delete("gone")
    revision = [client.put("key", value).header.revision for value in "abc"][-1]
    page = visit(ui, "keys?key=key")
    history, deleted = page.get_by_label("History"), page.get_by_label("Deleted keys")
    button(page, "Show deleted keys").click()
    expect(deleted).to_contain_text(f"As of revision {revision:,}")
    history.get_by_text("v1").click()
    expect(history.get_by_label("Difference")).to_be_visible()
    client.compact(revision)
    expect(history.locator("b")).to_have_text(["v3"])
    expect(history).to_contain_text(f"History before revision {revision:,} was compacted.")
    expect(deleted).to_contain_text("There are none since the last compaction.")


@ON_ONE_SERVER
def test_a_past_revision_shows_its_own_value_and_keeps_the_draft(ui, client, visit):
    past, _ = (client.put("key", value).header.revision for value in ("then", "now"))
    page = visit(ui, "keys?key=key")
    button(page, "Edit").click()
    page.get_by_label("New value").fill("draft")
    page.get_by_label("Revision", exact=True).fill(str(past))
    expect(page.get_by_label("Value", exact=True)).to_have_text("then")
    expect(page.get_by_label("New value")).to_have_count(0)
    button(page, "Return to it").click()
    expect(page.get_by_label("New value")).to_have_value("draft")


@ON_ONE_SERVER
def test_a_failed_read_marks_old_content_and_drops_that_of_another_revision(ui, client, visit):
    past, _ = (client.put("key", value).header.revision for value in ("then", "now"))
    page = visit(ui, "keys?key=key")
    parts = [page.get_by_label(label, exact=True) for label in ("Tree", "Key")]
    expect(page.get_by_label("History").locator("b")).to_have_count(2)
    expect(page.get_by_role("treeitem")).to_have_count(1)
    fail(page, "children", "key")
    client.put("key", "newer")
    for part in parts:
        expect(part.get_by_role("alert")).to_contain_text("may be outdated")
    page.get_by_label("Revision", exact=True).fill(str(past))
    expect(page.get_by_role("treeitem")).to_have_count(0)
    expect(page.get_by_label("Value", exact=True)).to_have_count(0)
    page.unroute_all()
    expect(page.get_by_label("Value", exact=True)).to_have_text("then")


def test_a_restricted_user_sees_no_revisions_or_sizes_that_were_not_read(restricted, visit):
    ui, root = restricted
    root.put("app/a", "")
    page = visit(ui, "keys")
    expect(page.get_by_label("Tree")).to_contain_text("prefix")
    expect(page.locator("main")).not_to_contain_text("compacted")
    page.get_by_label("Under prefix").fill("app/")
    expect(page.get_by_text("1: nothing is compacted")).to_be_visible()

    page.goto(f"{ui.url}#/space")
    page.get_by_label("Under prefix").fill("app/")
    button(page, "Measure").click()
    expect(page.locator("main")).to_contain_text("The keys under app/, as measured at")
    page.get_by_label("Under prefix").fill("other/")
    button(page, "Measure").click()
    expect(page.get_by_role("alert")).to_contain_text("prefix")
    expect(page.get_by_label("Largest keys")).to_have_count(0)


def test_a_refused_save_does_not_advise_a_prefix(restricted, visit):
    ui, root = restricted
    root.put("app/b", "")
    page = visit(ui, "keys?prefix=app/&key=app/b")
    button(page, "Edit").click()
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_have_text(
        "This user lacks the permission (permission denied)."
    )


@ON_ONE_SERVER
def test_keys_are_refreshed_although_the_members_report_no_progress(ui, client, visit):
    """That is so for a user who may not call Status, if the client port serves no metrics."""
    state = ui.call("cluster") | {"revision": 0}
    state["members"][0] |= {"applied_index": None, "alarms_known": False}
    page = visit(ui)
    page.route("**/api/cluster", lambda request: request.fulfill(json=state))
    expect(page.get_by_label("Alarms").locator("b")).to_have_text("–")
    page.goto(f"{ui.url}#/keys")
    expect(page.get_by_text("There are no keys yet.")).to_be_visible()
    client.put("key", "")
    expect(page.get_by_role("treeitem")).to_have_text(["key"])


@ON_ONE_SERVER
def test_a_hung_dashboard_is_reported_until_it_answers_again(ui, client, visit):
    page = visit(ui, "live")
    events, health = page.get_by_label("Events"), page.locator("header .health")
    expect(events).to_contain_text("Watching")
    expect(health).to_contain_class("ok")
    ui.process.send_signal(signal.SIGSTOP)
    try:
        expect(page.locator(".banner")).to_contain_text("process does not answer")
        expect(events).to_contain_text("Not watching")
        expect(health).to_contain_text("Last known: 1 of 1")
        expect(health).to_contain_class("bad")
        client.put("meanwhile", "")
    finally:
        ui.process.send_signal(signal.SIGCONT)
    expect(page.locator(".banner")).to_have_count(0)
    expect(events.get_by_role("link")).to_have_text(["meanwhile"])


@ON_ONE_SERVER
def test_slow_calls_are_not_taken_for_a_hung_dashboard(ui, client, visit):
    client.put("found", "")
    page = visit(ui, "keys")
    searches, polls = hold(page, "search"), hold(page, "cluster")
    page.get_by_label("Search").fill("found")
    search, poll = await_request(page, searches), await_request(page, polls)
    await_responses(page, "session", 7)  # a second apart, so longer than the page bears silence
    assert page.locator(".banner").count() == 0
    search.continue_()
    poll.continue_()
    expect(page.get_by_role("treeitem")).to_have_text(["found"])


@ON_ONE_SERVER
@pytest.mark.parametrize("fails", [False, True])
def test_a_list_says_that_it_is_behind_and_one_slow_read_delays_no_other(ui, client, visit, fails):
    page = visit(ui, "keys")
    tree = page.get_by_label("Tree")
    expect(tree).to_contain_text("There are no keys yet.")
    await_responses(page, "cluster", 2)
    reads = hold(page, "children")
    revision = client.put("first", "").header.revision
    slow = await_request(page, reads)
    expect(tree).to_contain_text(f"behind: the store is at {revision:,}")
    await_responses(page, "cluster", 2)
    response = slow.fetch()
    client.put("second", "")
    if fails:
        slow.fulfill(status=503, json={"error": "timed out"})
    else:
        slow.fulfill(response=response)
    for _ in range(20):  # polls, which a busy machine slows down as it does the reads
        if not reads:
            await_responses(page, "cluster", 1)
    assert reads
    reads.pop().continue_()
    expect(page.get_by_role("treeitem")).to_have_text(["first", "second"])
    expect(tree).not_to_contain_text("behind")


def test_a_save_without_an_answer_says_what_is_known_of_its_outcome(visit, tmp_path):
    with Cluster(1, tmp_path / "cluster", links=False) as cluster:
        cluster.start()
        cluster.client(timeout_s=WAIT_S).put("key", "old")
        with dashboard_of(cluster, tmp_path, "--write") as ui:
            page = visit(ui, "keys?key=key")
            button(page, "Edit").click()
            page.get_by_label("New value").fill("new")
            cluster.kill(0)
            button(page, "Save").click()
            expect(page.get_by_text("This attempt changed nothing.")).to_be_visible()
            cluster.start()
            assert cluster.client(timeout_s=WAIT_S).value("key") == "old"
            fail(page, "put")
            button(page, "Save").click()
            expect(page.get_by_text("may or may not have happened")).to_be_visible()
