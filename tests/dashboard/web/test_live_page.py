"""The page "Live" accounts for every change, and can list those that it has only counted."""

import re

from playwright.sync_api import expect

from kvstore.client import Put
from kvstore.dashboard.events import BATCH_EVENTS
from kvstore.testing import Cluster
from tests.dashboard.monitor.shell import WAIT_S
from tests.dashboard.web.dashboards import ON_ONE_SERVER, button, dashboard_of


def watching(ui, visit, route="live"):
    page = visit(ui, route)
    events = page.get_by_label("Events")
    expect(events).to_contain_text("Watching; 0 events")
    return page, events


def put_at_once(client, numbers):
    return client.txn(then=[Put(f"{number:05}", "") for number in numbers]).revision


def newest_first(count):
    return [f"{number:05}" for number in reversed(range(count))]


def test_a_burst_is_listed_up_to_the_limit_and_the_rest_on_request(ui, client, visit):
    _, events = watching(ui, visit)
    put_at_once(client, range(BATCH_EVENTS + 20))
    expect(events).to_contain_text("20 more puts")
    expect(events.get_by_role("link")).to_have_count(BATCH_EVENTS)
    button(events, "Show them").click()
    expect(events.get_by_role("link")).to_have_text(newest_first(BATCH_EVENTS + 20))
    expect(events).not_to_contain_text("more put")


def test_a_flood_is_counted_and_a_compaction_ends_the_offer_to_list_it(ui, client, visit):
    _, events = watching(ui, visit)
    for start in range(0, 5000, 100):
        put_at_once(client, range(start, start + 100))
    client.delete("", prefix=True)
    expect(events).to_contain_text("Watching; 10,000 events")
    expect(events).to_contain_text("4,900 more deletes")
    assert events.get_by_role("listitem").count() <= 201
    client.compact(client.put("later", "").header.revision)
    expect(events).to_contain_text("10,001 events")
    button(events, "Show them").first.click()
    expect(events.get_by_role("alert")).to_contain_text("compacted")


@ON_ONE_SERVER
def test_changes_that_a_pause_pushes_off_the_list_can_be_shown(ui, client, visit):
    page, events = watching(ui, visit)
    button(page, "Pause").click()
    for end in range(70, 351, 70):
        put_at_once(client, range(end - 70, end))
        expect(events).to_contain_text(f"Paused; {end} new events")
    button(page, "Resume").click()
    for left in (150, 50):
        expect(events).to_contain_text(re.compile(rf"\D{left} more puts"))
        button(events, "Show them").click()
    client.put("later", "")
    expect(events).to_contain_text("Paused; 1 new event")
    expect(events.get_by_role("link")).to_have_text(newest_first(350))


def test_a_rollback_is_noted_and_changes_before_it_are_not_offered(visit, tmp_path):
    with Cluster(1, tmp_path / "cluster", links=False) as cluster:
        cluster.start()
        snapshot = cluster.snapshot()
        with dashboard_of(cluster, tmp_path, "--dial-timeout=20s") as ui:
            _, events = watching(ui, visit)
            put_at_once(cluster.client(timeout_s=WAIT_S), range(BATCH_EVENTS + 1))
            expect(button(events, "Show them")).to_be_visible()
            cluster.rollback(snapshot)
            expect(events).to_contain_text("may be missing")
            expect(button(events, "Show them")).to_have_count(0)
            cluster.client(timeout_s=WAIT_S).put("after", "")
            expect(events.get_by_role("link").first).to_have_text("after")


def test_the_list_outlives_a_visit_to_a_key_and_catches_up(ui, client, visit):
    page, events = watching(ui, visit, "live?prefix=app/")
    client.put("app/before", "")
    events.get_by_role("link").click()
    expect(page.get_by_label("Under prefix")).to_have_value("app/")
    client.put("app/meanwhile", "")
    page.go_back()
    rows = [re.compile("^earlierPUTapp/meanwhile"), re.compile(r"^[\d:]+PUTapp/before")]
    expect(events.get_by_role("listitem")).to_have_text(rows)
    expect(events).to_contain_text("Watching; 2 events")

    events.get_by_role("link").first.click()
    expect(page).to_have_title("Keys – kvstore")
    compacted = [client.put("app/lost", "").header.revision for _ in range(2)][-1]
    client.compact(compacted)
    client.put("app/kept", "")
    page.go_back()
    expect(events.get_by_role("listitem")).to_contain_text(
        ["app/kept", f"up to revision {compacted:,} may be missing", "app/meanwhile"]
    )
