"""The cluster, live and leases pages in Chromium, against kvstore and etcd."""

import re
from concurrent.futures import ThreadPoolExecutor

from playwright.sync_api import expect

from kvstore.testing import Cluster
from tests.dashboard.monitor.shell import HOSTILE, WAIT_S, paste
from tests.dashboard.web.dashboards import ON_ONE_SERVER, dashboard_of


def test_events_are_listed_filtered_and_paused(ui, client, visit):
    page = visit(ui, "live")
    events = page.get_by_label("Events")
    page.get_by_label("Watch prefix").fill("app/")
    expect(page.locator("footer code")).to_have_text("kvstore watch --prefix app/")
    client.put("elsewhere", "")
    client.put(b"app/" + HOSTILE[0], HOSTILE[0])
    client.delete("app/", prefix=True)
    expect(events.get_by_role("listitem")).to_contain_text(["DELapp/<img", "PUTapp/<img"])
    page.get_by_role("button", name="Pause").click()
    client.put("app/late", "1")
    expect(events).to_contain_text("Paused; 1 new event")
    expect(events.get_by_role("listitem")).to_have_count(2)
    page.get_by_role("button", name="Resume").click()
    expect(events.get_by_role("link", name="app/late")).to_be_visible()
    page.get_by_role("button", name="Clear").click()
    expect(events.get_by_role("listitem")).to_have_count(0)


def test_a_lock_passes_to_its_waiter_when_the_holders_lease_is_revoked(ui, client, visit):
    holder = client.lock(HOSTILE[0], ttl=600)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(client.lock, HOSTILE[0], ttl=600, timeout_s=WAIT_S)
        page = visit(ui, "leases")
        locks, id_ = page.get_by_label("Locks"), f"{holder.lease.id:x}"
        expect(locks.locator("h3")).to_have_text(HOSTILE[0].decode())
        expect(locks.locator("ol li")).to_contain_text([f"oldest{id_}", "newer"])
        page.get_by_label(f"Revoke {id_}").click()
        expect(page.get_by_role("dialog")).to_contain_text("delete 1 key?")
        page.get_by_role("button", name="Revoke", exact=True).click()
        expect(locks.locator("ol li")).to_contain_text([f"oldest{waiting.result().lease.id:x}"])


def test_a_lease_counts_down(ui, client, visit):
    with client.lease(100, renew=False) as lease:
        client.put("leased", "", lease=lease)
        page = visit(ui, "keys?key=leased")
        page.get_by_role("link", name=f"{lease.id:x}").click()
        left = page.get_by_label("Time left")
        expect(page.get_by_label("Leases")).to_contain_text(re.compile(r"\d+ s of 100 s.*leased"))
        expect(left).not_to_have_attribute("value", left.get_attribute("value"))
    expect(page.get_by_role("heading", name="0 leases")).to_be_visible()


@ON_ONE_SERVER
def test_pages_fit_a_phone_and_follow_dark_mode(ui, client, visit):
    client.put("folder/" + "long" * 100, '{"a": "%s"}' % ("wide" * 100))
    client.lock("long" * 100, ttl=600)
    page = visit(ui, viewport={"width": 375, "height": 700}, color_scheme="dark")
    routes = {"cluster": "Fsync", "keys?key=folder/" + "long" * 100: "v1", "leases": "oldest"}
    for route, text in (routes | {"live": "Watching"}).items():
        page.goto(f"{ui.url}#/{route}")
        expect(page.locator("main")).to_contain_text(text)
        assert page.evaluate("document.documentElement.scrollWidth") <= 375, route
    page.goto(f"{ui.url}#/space")
    page.get_by_role("button", name="Measure").click()
    lines_of_first_word = """(label) => {
        const word = new Range();
        word.setStart(label.firstChild, 0);
        word.setEnd(label.firstChild, label.textContent.indexOf(" "));
        return word.getClientRects().length;
    }"""
    assert page.get_by_text("Defragmenting frees").evaluate(lines_of_first_word) == 1
    expect(page.locator("body")).to_have_css("background-color", "rgb(17, 20, 23)")


@ON_ONE_SERVER
def test_no_page_shows_a_hidden_character_of_a_member_or_a_user(program, visit, tmp_path):
    hidden = "\u200f\u202e\u200b"
    name = f"a{hidden}b"
    flags = [f"--name={name}"]
    with Cluster(1, tmp_path / "cluster", program=program, links=False, flags=flags) as cluster:
        cluster.flags += (f"--initial-cluster={name}={cluster.members[0].peer_url}",)
        cluster.start()
        client = cluster.client(timeout_s=WAIT_S)
        client.put(f"{name}/{name}", name)
        client.lock(f"lock/{name}", ttl=600, timeout_s=WAIT_S)
        with dashboard_of(cluster, tmp_path, "--write", "--dial-timeout=20s") as ui:
            page = visit(ui)
            routes = {"cluster": "Fsync", f"keys?key={name}/{name}": "v1", "leases": "oldest"}
            for route, text in routes.items():
                page.goto(f"{ui.url}#/{route}")
                expect(page.locator("main")).to_contain_text(text)
                expect(page.locator("main")).to_contain_text(r"a\xe2\x80\x8f\xe2\x80\xae")
                labels = "(all) => all.map((each) => `${each.title}${each.ariaLabel}`).join()"
                shown = page.text_content("body") + page.locator("body *").evaluate_all(labels)
                assert not set(hidden) & set(shown), route


def test_the_dashboard_outlives_its_members_and_marks_stale_data(program, visit, tmp_path):
    with Cluster(3, tmp_path / "cluster", program=program, links=False) as cluster:
        cluster.start()
        client = cluster.client(timeout_s=WAIT_S)
        client.put("key", "last")
        client.lease(600, renew=False)
        cluster.wait_ready()
        with dashboard_of(cluster, tmp_path, "--command-timeout=5s") as ui:
            page = visit(ui)
            headline = page.get_by_role("heading", level=1)
            expect(headline).to_contain_text("3 of 3 members serve")
            expect(page.locator("line.link.up")).to_have_count(3)
            expect(page.get_by_label("Members", exact=True)).to_contain_text("leader")
            expect(page.get_by_label("Quota used")).to_contain_text("of 2 GiB")

            cluster.kill(0, 1)
            expect(headline).to_contain_text("No quorum in reach: 1 of 3 members answers")
            expect(page.locator("g.member.bad")).to_have_count(2)
            page.get_by_label("Problems").get_by_label("Copy the command").first.click()
            expect(page.get_by_role("status")).to_contain_text("Copied")
            paste(page.evaluate("navigator.clipboard.readText()"), tmp_path)
            assert (tmp_path / "survivor.db").exists()
            page.goto(f"{ui.url}#/leases")
            expect(page.get_by_role("heading", name="1 lease may be stale")).to_be_visible()
            page.goto(f"{ui.url}#/keys?key=key")
            expect(page.locator(".banner")).to_contain_text("may be stale")
            key = page.get_by_label("Key", exact=True)
            expect(key).to_contain_text(re.compile("may be stale.*last"))

            cluster.start()
            expect(key).not_to_contain_text("may be stale")
        expect(page.locator(".banner")).to_contain_text("process does not answer")


def test_the_space_page_measures_prefixes_and_goes_down_into_one(ui, client, visit):
    for key in (b"big/a/" + HOSTILE[0], b"big/a/" + HOSTILE[0], "big/b/1"):
        client.put(key, "x" * 50_000)
    client.put("small/1", "x")
    page = visit(ui, "space")
    page.get_by_role("button", name="Measure").click()
    prefixes = page.get_by_label("Largest prefixes").get_by_role("rowheader")
    expect(prefixes).to_have_text(["big/", "small/"])
    expect(page.get_by_label("Largest keys").get_by_role("link").first).to_contain_text("a/<img")
    compaction = page.get_by_label("After a compaction")
    expect(compaction).not_to_contain_text("at least")
    page.get_by_role("button", name="big/").click()
    expect(compaction).to_contain_text(re.compile("at least .*history outside this prefix"))
    expect(prefixes).to_have_text(["big/a/", "big/b/"])
    expect(page.locator("footer code")).to_have_text("kvstore du big/")


def test_a_page_whose_scripts_are_refused_says_so(ui, visit):
    page = visit(ui)
    heading = page.get_by_role("heading", name="The dashboard's scripts did not run")
    expect(heading).to_have_count(0)
    page.route("**/static/*.js", lambda request: request.fulfill(status=403))
    page.reload()
    expect(heading).to_be_visible()
