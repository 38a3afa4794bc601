"""The dashboard that ``kvstore local`` starts, and the page that breaks its cluster."""

import re
import socket

import pytest
from playwright.sync_api import expect

from kvstore.client import Client
from kvstore.cluster.processes.launch import wait_until
from kvstore.dashboard.probe import PREFIX
from tests.dashboard.monitor.shell import WAIT_S, paste
from tests.dashboard.web.dashboards import started
from tests.harness.ports import free_base_port


@pytest.fixture
def base():
    return free_base_port()


def local(directory, base, *flags):
    data = directory / ("it's a long name " * 7)
    return started(directory, "local", f"--base-port={base}", f"--data-dir={data}", *flags)


def count(page, label):
    return int(page.get_by_label(label, exact=True).locator("b").inner_text().replace(",", ""))


def test_each_fault_causes_an_election_and_loses_no_write(visit, tmp_path, base):
    endpoints = [f"127.0.0.1:{base + 10 * number}" for number in range(3)]
    with local(tmp_path, base, "--faults") as ui, Client(endpoints, timeout_s=WAIT_S) as client:
        page = visit(ui, "break", viewport={"width": 375, "height": 800})
        health, timeline = page.locator("header .health"), page.get_by_label("Timeline")
        expect(health).to_contain_text("3 of 3")
        assert client.get("", prefix=True).header.revision == 1  # nothing was written so far
        page.get_by_text("Start the probe").click()
        for action in ("Kill", "Pause", "Partition"):
            expect(health).to_contain_text(re.compile("3 of 3.* leads"))
            leader = re.search(r"(\w+) leads", health.inner_text())[1]
            page.get_by_label(f"{action} {leader}").click()
            expect(health).to_contain_text(re.compile(f"2 of 3 members serve; (?!{leader})"))
            expect(timeline).to_contain_text(
                re.compile(
                    rf"was elected in term \d+[\d:]+fault{action.lower()} {leader}[^:]*longest"
                )
            )
            expect(page.locator("footer code")).to_contain_text(f" {action.lower()} {leader}")
            before = count(page, "Acknowledged")
            wait_until(lambda: count(page, "Acknowledged") > before, WAIT_S, "a write")  # noqa: B023
            page.get_by_text("Heal everything").click()
            expect(page.locator("footer code")).to_contain_text(" heal")
        assert float(page.get_by_label("Write gap").locator("b").inner_text()[:-2]) > 0.05
        assert count(page, "Lost") == 0
        assert page.evaluate("document.documentElement.scrollWidth") <= 375
        assert b"No fault" in paste(page.locator("footer code").inner_text(), tmp_path)

        written = [entry.key for entry in client.scan("")]
        assert all(key.startswith(PREFIX) for key in written)
        client.delete(written[0], range_end=written[2])
        expect(page.get_by_label("Lost").locator("b")).to_have_text("2")
        page.get_by_text("Stop the probe").click()
        expect(page.get_by_text("Start the probe")).to_be_visible()
        assert client.get("", prefix=True).count == 0


def test_the_only_member_is_killed_and_healed_and_links_to_the_dashboard(visit, tmp_path, base):
    with local(tmp_path, base, "--size=1", f"--ui-port={base + 5}") as ui:
        assert ui.port == base + 5
        page = visit(ui, "break")
        expect(page.get_by_text("Partitions need proxies")).to_be_visible()
        expect(page.get_by_label("Partition infra1")).to_be_disabled()
        page.get_by_label("Kill infra1").click()
        expect(page.locator(".banner")).to_contain_text("No member answers, so")
        expect(page.locator("footer code")).to_contain_text("kill infra1")
        assert ui.call("cluster")["problems"][0]["command"].endswith(" heal")
        page.get_by_text("Heal everything").click()
        expect(page.locator("header .health")).to_contain_text("1 of 1 member serves")
        assert "takes no member" in ui.call("fault", 400, name="rollback", member="x")["error"]
        assert "no member" in ui.call("fault", 409, name="kill", member="x")["error"]

        page.goto(f"http://127.0.0.1:{base}/")
        assert ui.token not in page.content()
        page.get_by_role("link", name="dashboard").click()
        expect(page.get_by_role("heading", level=1)).to_contain_text("infra1 leads")
        page.evaluate("localStorage.clear()")
        page.goto(f"http://127.0.0.1:{ui.port}/")
        expect(page.get_by_role("heading", level=1)).to_contain_text("lacks the dashboard's token")


def test_stopping_the_cluster_removes_the_probes_keys(tmp_path, base):
    with local(tmp_path, base, "--size=1") as ui:
        ui.call("probe", on=True)
        wait_until(lambda: ui.call("faults")["probe"]["acknowledged"] > 0, WAIT_S, "a write")
    with local(tmp_path, base, "--size=1") as ui:
        response = ui.call("children")
        assert response["view"]["newest"] > 2 and response["rows"] == []


def test_it_uses_the_certificates_and_ends_with_a_killed_parent(tmp_path, base):
    with local(tmp_path, base, "--size=1", "--tls") as ui:
        ui.call("put", key="key", value="over TLS", expected=0)
        assert b"over TLS" in paste(
            f"{ui.call('session')['exports']}\n{ui.call('key', key='key')['command']}", tmp_path
        )
        ui.process.kill()

        def ended():
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", ui.port)) != 0

        wait_until(ended, WAIT_S, "the dashboard ends")
