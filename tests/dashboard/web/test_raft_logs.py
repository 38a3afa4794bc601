"""The page "Break it" sets the members' Raft logs side by side."""

import contextlib
import re

from playwright.sync_api import expect

from kvstore.client import Client, ClientError
from kvstore.cluster.credentials.security import User, enable_auth
from kvstore.testing import wait_until
from tests.dashboard.monitor.shell import WAIT_S
from tests.dashboard.web.dashboards import started
from tests.harness.ports import free_base_port


def test_an_isolated_leaders_entry_is_replaced_and_keys_need_permission(visit, tmp_path):
    base = free_base_port()
    flags = (f"--base-port={base}", "--faults", "--flags=--election-timeout=3000")
    with started(tmp_path, "local", f"--data-dir={tmp_path / 'data'}", *flags) as ui:
        page = visit(ui, "break", viewport={"width": 1200, "height": 1400})
        logs, health = page.get_by_label("Raft logs"), page.locator("header .health")
        expect(health).to_contain_text(re.compile("3 of 3.* leads"))
        leader = re.search(r"(\w+) leads", health.inner_text())[1]
        endpoint = f"127.0.0.1:{base + 10 * (int(leader[-1]) - 1)}"
        with Client(endpoint, timeout_s=WAIT_S) as client:
            client.put("<b>kept</b>", "secret")
            ui.call("fault", name="partition", member=leader)
            with contextlib.suppress(ClientError), Client(endpoint, timeout_s=2) as hasty:
                hasty.put("lost", "")
            row = logs.locator("tr", has=page.locator(".uncommitted"))
            expect(row).to_contain_text(re.compile(r"\d\? put lost"))
            expect(row.get_by_text("no-op")).to_have_count(2)
            page.get_by_text("Heal everything").click()
            expect(logs).not_to_contain_text("lost")
            expect(logs.get_by_text("put <b>kept</b>")).to_have_count(3)
            assert "secret" not in str(ui.call("logs"))

            enable_auth(client.call, {"root": User("secret")})
        expect(logs).to_contain_text("Keys are hidden")
        assert "kept" not in str(ui.call("logs"))
        page.get_by_role("link", name="Cluster").click()
        for label in ("Term", "Committed", "Applied"):
            expect(page.locator(f"td[data-label={label}]")).to_have_count(3)
        expect(page.locator("td[data-label=Applied]").first).to_have_text(re.compile(r"^\d+$"))


def test_keys_stay_shown_in_an_outage_and_hidden_from_a_restricted_user(tmp_path):
    base, data = free_base_port(), f"--data-dir={tmp_path / 'data'}"
    with started(tmp_path, "local", f"--base-port={base}", "--size=1", data) as ui:
        with Client(f"127.0.0.1:{base}", timeout_s=WAIT_S) as client:
            client.put("private", "")
            wait_until(lambda: "put private" in str(ui.call("logs")), WAIT_S, "the key")
            ui.call("fault", name="pause", member="infra1")
            assert "put private" in str(ui.call("logs"))
            ui.call("fault", name="heal")
            enable_auth(client.call, {"root": User("secret"), "ann": User("pw", read="public/")})
        (tmp_path / "ann").mkdir()
        with started(tmp_path / "ann", "ui", "--write", "--user=ann:pw", data) as restricted:
            restricted.call("children", prefix="public/")  # the login has worked
            shown = str(restricted.call("logs"))
            assert "'put'" in shown and "private" not in shown
