"""The page "Calls" has the list and the totals of ``kvstore monitor``."""

import pytest
from playwright.sync_api import expect

from kvstore.testing import Cluster
from tests.dashboard.monitor.shell import HOSTILE, WAIT_S
from tests.dashboard.web.dashboards import ON_ONE_SERVER, button, dashboard_of


def monitoring(ui, visit, **options):
    page = visit(ui, "calls", **options)
    expect(page.get_by_text("Monitoring: 0 calls")).to_be_visible()
    return page, page.get_by_label("Latest calls").get_by_role("listitem")


@ON_ONE_SERVER
def test_calls_totals_and_watches_appear_without_the_dashboards_own_polls(ui, client, visit):
    page, lines = monitoring(ui, visit)
    for number in range(250):
        client.get(f"orders/{number}")
    expect(lines.first).to_contain_text('Range "orders/249" → OK: 0 keys')
    expect(lines).to_have_count(200)
    row = page.get_by_label("Totals").get_by_role("row").filter(has_text="orders/*")
    expect(row.locator("[data-label=CALLS]")).to_have_text("250")
    with client.mirror("jobs/"):
        expect(page.get_by_label("Open watches")).to_contain_text("prefix jobs/ (1)")
    expect(page.get_by_label("Open watches")).to_have_count(0)
    expect(page.get_by_label("Totals")).not_to_contain_text("MemberList")


@ON_ONE_SERVER
def test_filters_and_values_start_again_and_show_their_command(ui, client, visit):
    page, lines = monitoring(ui, visit)
    client.put("a/1", "secret")
    expect(lines.first).to_contain_text('Put "a/1" → OK')
    page.get_by_label("Method").fill("Putt")
    expect(page.get_by_role("alert")).to_contain_text("is not a method")
    page.get_by_label("Method").fill("put")
    page.get_by_label("Prefix").fill("a/")
    page.get_by_label("Show values").check()
    expect(page.locator("footer")).to_contain_text("kvstore monitor --method=put --values a/")
    client.put("b/1", "")
    client.get("a/1")
    client.put("a/2", "secret")
    expect(lines).to_contain_text(['Put "a/2" = "secret"'])
    expect(lines).to_have_count(1)
    button(page, "Pause").click()
    client.put("a/3", "")
    expect(page.get_by_text("Paused: 1 call")).to_be_visible()
    button(page, "Resume").click()
    expect(lines).to_have_count(2)


@ON_ONE_SERVER
def test_keys_stay_text_and_fit_a_phone(ui, client, visit):
    page, lines = monitoring(ui, visit, viewport={"width": 390, "height": 800})
    for key in [*HOSTILE, b"x" * 300]:
        client.put(key, "")
    expect(lines.filter(has_text=" Put ")).to_have_count(len(HOSTILE) + 1)
    expect(page.get_by_label("Totals")).to_contain_text("<img src=x onerror=alert(1)>")
    assert page.evaluate("document.documentElement.scrollWidth") <= 390
    assert page.evaluate("document.documentElement.scrollHeight") < 2 * 800


@pytest.mark.parametrize("program", ["etcd"], indirect=True)
def test_the_page_says_that_etcd_lacks_it(ui, visit):
    expect(visit(ui, "calls").get_by_role("alert")).to_contain_text("the server lacks this feature")


def test_only_root_sees_calls_and_a_missing_member_is_named(visit, tmp_path):
    flags = ["--bcrypt-cost=4"]
    with Cluster(3, tmp_path / "cluster", links=False, users={"ann": "a"}, flags=flags) as cluster:
        cluster.start()
        with dashboard_of(cluster, tmp_path, "--user=ann:a") as ui:
            expect(visit(ui, "calls").get_by_role("alert")).to_contain_text("the role root")
        with dashboard_of(cluster, tmp_path, "--user=root:root", f"--dial-timeout={WAIT_S}s") as ui:
            page = visit(ui, "calls")
            expect(page.get_by_text("Monitoring:")).to_be_visible()
            cluster.kill(1)
            expect(page.get_by_label("Latest calls")).to_contain_text("m1 is missing")
            expect(page.get_by_text("incomplete: m1 was missing")).to_be_visible()
