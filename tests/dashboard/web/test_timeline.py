"""The page "Break it" reports what happened and when, whoever caused it and whoever was looking."""

import re
import time

import pytest
from playwright.sync_api import expect

from kvstore.cli.local.fault_socket import Request, connect, send_request
from kvstore.cli.local.timeline import MAX_ENTRIES
from kvstore.client import Client
from kvstore.cluster.processes.launch import wait_until
from tests.dashboard.monitor.shell import WAIT_S, paste
from tests.dashboard.web.dashboards import button, started
from tests.harness.ports import free_base_port

OUTAGE_S = 1.5


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    directory, base = tmp_path_factory.mktemp("timeline"), free_base_port()
    flags = ["--size=1", f"--base-port={base}", f"--data-dir={directory / 'data'}"]
    with started(directory, "local", *flags) as ui:
        yield ui, directory, base


@pytest.fixture
def ui(running, fault):
    yield running[0]
    fault("heal")
    running[0].call("probe", on=False)


@pytest.fixture
def fault(running):
    """Runs ``kvstore fault``."""
    return lambda words: paste(f"kvstore fault --data-dir=data {words}", running[1])


def probe(ui):
    return ui.call("faults")["probe"]


def await_write(ui):
    before = probe(ui)["acknowledged"]
    wait_until(lambda: probe(ui)["acknowledged"] > before + 1, WAIT_S, "a write")


def test_the_write_gap_belongs_to_this_probe_and_the_last_real_fault(ui, fault, visit):
    page = visit(ui, "break")
    gap, timeline = page.get_by_label("Write gap"), page.get_by_label("Timeline")
    button(page, "Start the probe").click()
    expect(gap).to_contain_text("since the probe started")
    fault("pause infra1")
    wait_until(lambda: probe(ui)["gap_s"] > OUTAGE_S, WAIT_S, "an outage")
    fault("heal")
    await_write(ui)
    ui.call("fault", 409, name="kill", member="nobody")
    expect(timeline).to_contain_text(re.compile("healpause infra1.*faultpause infra1longest"))
    button(page, "Stop the probe").click()
    expect(button(page, "Start the probe")).to_be_visible()
    expect(gap).to_contain_text("since the last fault")
    assert float(gap.locator("b").inner_text().removesuffix(" s")) >= OUTAGE_S
    expect(timeline).not_to_contain_text("nobody")

    began = time.monotonic()
    button(page, "Start the probe").click()
    expect(gap).to_contain_text("since the probe started")
    assert probe(ui)["longest_gap_s"] <= time.monotonic() - began
    expect(timeline).to_contain_text("faultpause infra1longest")


def test_a_heal_is_not_charged_with_the_outage_of_the_next_fault(ui):
    began = time.monotonic()
    ui.call("probe", on=True)
    ui.call("fault", name="pause", member="infra1")
    ui.call("fault", name="heal")
    await_write(ui)
    ui.call("fault", name="pause", member="infra1")
    before_s = time.monotonic() - began
    wait_until(lambda: probe(ui)["gap_s"] > before_s, WAIT_S, "a longer outage")
    heal, pause = ui.call("faults")["timeline"][-2:]
    assert heal["gap_s"] < before_s < pause["gap_s"]


def test_an_election_is_recorded_while_no_page_is_open(ui, fault, running, visit):
    (log,) = running[1].glob("local-*.log")
    elections = log.read_text().count("leads now")
    began = time.time()
    fault("restart infra1")
    wait_until(lambda: log.read_text().count("leads now") > elections, WAIT_S, "an election")
    ended = time.time()
    newest = visit(ui, "break").get_by_label("Timeline").get_by_role("listitem").first
    expect(newest).to_contain_text("infra1 was elected")
    assert began < ui.call("faults")["timeline"][-1]["at"] < ended


def test_an_injected_alarm_is_not_called_a_full_store(ui, fault, running, visit):
    fault("nospace")
    problems = visit(ui).get_by_label("Problems")
    expect(problems).to_contain_text("the injected fault nospace")
    expect(problems).not_to_contain_text(re.compile("quota|history"))
    assert "full" not in ui.call("put", 507, key="key", value="", expected=0)["error"]
    paste(problems.locator("code").inner_text(), running[1])
    with Client(f"127.0.0.1:{running[2]}", timeout_s=WAIT_S) as client:
        client.put("key", "")


def test_a_probe_that_cannot_delete_its_keys_says_why(ui, fault, visit):
    page = visit(ui, "break")
    ui.call("probe", on=True)
    await_write(ui)
    fault("pause infra1")
    button(page, "Stop the probe").click()
    expect(page.get_by_label("Probe", exact=True)).to_contain_text(
        "not delete its keys (timed out)"
    )


def test_a_timeline_that_has_lost_entries_says_so(ui, running, visit):
    for request in [Request("pause", ["infra1"]), Request("heal")] * (MAX_ENTRIES // 2 + 1):
        with connect(running[1] / "data") as connection:
            assert not send_request(connection, request).error
    timeline = visit(ui, "break").get_by_label("Timeline")
    expect(timeline).to_contain_text(f"Only the last {MAX_ENTRIES} entries")
    expect(timeline.get_by_role("listitem")).to_have_count(MAX_ENTRIES)


def test_a_gap_that_outlasts_the_probe_is_a_lower_bound(ui, fault, visit):
    page = visit(ui, "break")
    button(page, "Start the probe").click()
    expect(button(page, "Stop the probe")).to_be_visible()
    await_write(ui)
    fault("pause infra1")
    wait_until(lambda: probe(ui)["gap_s"] > OUTAGE_S, WAIT_S, "an outage")
    button(page, "Stop the probe").click()
    expect(page.get_by_label("Write gap")).to_contain_text("at least")
    newest = page.get_by_label("Timeline").get_by_role("listitem").first
    expect(newest).to_contain_text("longest write gap at least")
