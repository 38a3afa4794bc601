"""The page "Break it" offers every fault of ``kvstore fault``, and guards those that lose data."""

import os
import re
import shlex
from contextlib import closing

import pytest
from playwright.sync_api import expect

from kvstore.cli.local.fault_socket import Request, connect, send_request
from kvstore.cli.ui_faults import faults_of
from kvstore.client import Client, ClientError, Compacted, OutcomeUnknown
from kvstore.cluster.processes.launch import wait_until
from kvstore.nemesis.catalogue import METHODS
from tests.dashboard.monitor.shell import HOSTILE, WAIT_S, paste
from tests.dashboard.web.dashboards import button, started
from tests.harness.ports import free_base_port

LATER_FAULT = '''
import sys

def hiccup(self, number: Target, *, times: int = 2):
    """Make a member hiccup.

    Args:
        number: the member.
        times: how often.
    """
    return self.injections.add(
        "hiccup", self.resolve(number), unit="hiccup", hits=lambda: times, undo=lambda: None
    )

if {"local", "ui"} & set(sys.orig_argv):
    from dataclasses import replace
    from kvstore.nemesis.catalogue import METHODS
    from kvstore.nemesis.catalogue import FAULTS
    kind = replace(FAULTS["pause"], name="hiccup", method=hiccup, discards="its breath")
    FAULTS["hiccup"] = kind
    METHODS["hiccup"] = hiccup
'''


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    """A dashboard of three members with proxies, a client, and the data directory."""
    directory, base = tmp_path_factory.mktemp("catalogue"), free_base_port()
    flags = ["--faults", f"--base-port={base}", f"--data-dir={directory / 'data'}"]
    with (
        started(directory, "local", *flags) as ui,
        Client(f"127.0.0.1:{base}", timeout_s=WAIT_S) as client,
    ):
        yield ui, client, directory / "data"


@pytest.fixture
def ui(running):
    ui, _, data_dir = running
    yield ui
    with connect(data_dir) as connection:  # the route calls a fault without a hit an error
        assert send_request(connection, Request("heal")).output
    ui.call("probe", on=False)


@pytest.fixture
def client(running):
    return running[1]


def one_member(directory, *flags):
    base = free_base_port()
    return base, started(directory, "local", "--size=1", f"--base-port={base}", *flags)


def fill_in(page, fault, **texts):
    page.get_by_label("All faults").get_by_role("button", name=fault, exact=True).click()
    form = page.get_by_role("dialog")
    for label, text in texts.items():
        field = form.get_by_label(re.compile(f"^{label}"))
        if label == "Error":
            field.select_option(text)
        else:
            field.fill(text)
    return form


def inject(page, fault, **texts):
    form = fill_in(page, fault, **texts)
    form.get_by_role("button", name="Inject").click()
    expect(form).to_have_count(0)


def test_a_lost_answer_hits_the_users_write_and_the_page_shows_the_hit(ui, client, visit):
    page = visit(ui, "break")
    offered = page.get_by_label("All faults").locator("li b")
    expect(offered).to_have_count(len(METHODS))
    assert set(offered.all_inner_texts()) == set(METHODS)
    assert offered.first.inner_text() == "lose-answer"
    inject(page, "lose-answer", Prefix="jobs/", Count="1")
    injected = page.get_by_label("Injected faults")
    expect(injected).to_contain_text(re.compile("activelose-answer under 'jobs/'.*hit 0 calls"))
    with pytest.raises(OutcomeUnknown):
        client.put("jobs/1", "done")
    assert client.get("jobs/1").kvs[0].value == b"done"
    expect(injected).to_contain_text(re.compile("endedlose-answer.*hit 1 call"))


def test_the_dashboards_own_calls_do_not_use_up_a_fault(ui, client):
    ui.call("fault", name="fail", values={"error": "permission-denied", "count": "1"})
    ui.call("put", key="own", value="", expected=0)
    ui.call("children")
    polled = ui.call("cluster")["members"][0]["read_ms"]
    wait_until(lambda: ui.call("cluster")["members"][0]["read_ms"] != polled, WAIT_S, "a poll")
    assert [fault["hits"] for fault in ui.call("faults")["faults"]] == ["0 calls"]
    with pytest.raises(ClientError, match="permission denied"):
        client.get("own")


def test_the_probe_tells_a_lost_answer_from_a_rejected_write(ui, visit):
    page = visit(ui, "break")
    page.get_by_text("Start the probe").click()
    expect(page.get_by_label("Legend")).to_contain_text("no write acknowledged")

    def probe():
        return ui.call("faults")["probe"]

    def rejected():
        counts = probe()
        return counts["failed"] - counts["applied_failures"]

    # On a busy machine other writes may time out too, so the counts are lower bounds.
    inject(page, "lose-answer", Count="1")
    expect(page.get_by_label("Failed", exact=True)).to_contain_text(re.compile("[1-9] applied"))
    expect(page.locator("line.failure")).not_to_have_count(0)
    inject(page, "fail", Error="permission-denied", Count="5")
    wait_until(lambda: not ui.call("faults")["faults"], WAIT_S, "the fault is used up")
    acknowledged = probe()["acknowledged"]
    wait_until(lambda: probe()["acknowledged"] > acknowledged, WAIT_S, "the next write")
    assert rejected() >= 5
    inject(page, "lose-answer")
    applied = probe()["applied_failures"]
    wait_until(lambda: probe()["applied_failures"] > applied + 5, WAIT_S, "more lost answers")
    assert probe()["lost"] == 0


@pytest.mark.parametrize("width", [375, 1280])
def test_after_a_form_the_members_and_the_way_to_heal_are_in_sight(ui, visit, width):
    page = visit(ui, "break", viewport={"width": width, "height": 720})
    inject(page, "fail-release", Prefix="unused/")
    expect(page.get_by_label("Faults", exact=True)).to_be_focused()
    for label in ("Kill infra1", "Heal everything", "Start the probe"):
        expect(page.get_by_role("button", name=label)).to_be_in_viewport()


def test_kill_keeps_the_keyboards_focus_and_does_not_act_twice(visit, tmp_path):
    with one_member(tmp_path, "--ephemeral")[1] as ui:
        page = visit(ui, "break")
        kill = page.get_by_label("Kill infra1")
        kill.press("Enter")
        expect(page.locator(".banner")).to_contain_text("No member answers")
        expect(page.get_by_text("Heal everything")).to_be_enabled()
        expect(kill).to_be_disabled()
        expect(kill).to_be_focused()
        page.keyboard.press("Enter")
        page.get_by_text("Heal everything").click()
        expect(page.locator("footer code")).to_contain_text(" heal")
        assert [entry["kind"] for entry in ui.call("faults")["timeline"]].count("fault") == 1


def test_the_error_and_the_methods_are_chosen_and_not_typed(ui, visit):
    page = visit(ui, "break")
    form = fill_in(page, "fail", Prefix="a/")
    form.get_by_role("button", name="Inject").click()
    expect(form.locator("select:invalid")).to_be_focused()
    form.get_by_label("Error").select_option("no-space")
    for method in ("Put", "Range", "Txn"):
        form.get_by_role("checkbox", name=method, exact=True).check()
    form.get_by_role("checkbox", name="Range", exact=True).uncheck()
    form.get_by_role("button", name="Inject").click()
    expect(page.get_by_label("Injected faults")).to_contain_text("Put,Txn under 'a/' with no-space")
    expect(fill_in(page, "fail-release").get_by_label("Error")).to_have_value("no-leader")


def test_the_forms_offer_exactly_the_errors_and_methods_that_their_faults_accept(ui):
    for form in ui.call("catalogue")["forms"]:
        fields = {field["name"]: field for field in form["fields"]}
        values = {"prefix": "unused/"}
        if "delay_s" in fields:
            values["delay_s"] = "1ms"
        if "error" in fields:
            refusal = ui.call("fault", 409, name=form["name"], values={"error": "none"})["error"]
            assert refusal.strip().endswith(f"one of {', '.join(fields['error']['choices'])}")
            values["error"] = "timeout"
        if "method" in fields:
            assert {"Put", "Range", "Read", "Watch"} <= set(fields["method"]["choices"])
            values["method"] = ",".join(fields["method"]["choices"])
            ui.call("fault", name=form["name"], values=values)


@pytest.mark.parametrize(
    ("name", "values", "words"),
    [
        ("kill", {"numbers": "infra1, infra2"}, ["infra1", "infra2"]),
        ("kill", {"numbers": "infra1,infra2"}, ["infra1", "infra2"]),
        ("partition", {"groups": "infra1, infra2 infra3"}, ["infra1,infra2", "infra3"]),
    ],
)
def test_members_may_be_listed_with_commas_and_spaces(tmp_path, name, values, words):
    assert faults_of(tmp_path).parse(name, values, "").words == words


def test_a_fault_heals_after_its_duration(ui, visit):
    page = visit(ui, "break")
    injected = page.get_by_label("Injected faults")
    inject(page, "cut", From="infra1", To="infra2", Duration="1h")
    expect(injected).to_contain_text(
        re.compile(r"cut infra1 -> infra2hit .* bytes, 3\d\d\d s left")
    )
    expect(page.locator("line.link.down")).to_have_count(1)
    inject(page, "slow", Member="follower", Delay="10ms", Duration="2s")
    expect(injected).to_contain_text(re.compile(r"endedslow infra\d by 0.01 s"))


@pytest.mark.parametrize("prefix", [HOSTILE[0], HOSTILE[1], HOSTILE[5], HOSTILE[6]])
def test_a_prefix_stays_text_and_the_shown_command_injects_the_same(ui, visit, tmp_path, prefix):
    page = visit(ui, "break")
    inject(page, "lose-answer", Prefix=prefix.decode())
    expect(page.get_by_label("Injected faults")).to_contain_text("activelose-answer under")
    assert page.locator("main img, main script").count() == 0
    paste(page.locator("footer code").inner_text(), tmp_path)
    expected = f"lose-answer under {prefix.decode()!r} with timeout"
    assert [fault["text"] for fault in ui.call("faults")["faults"]] == [expected, expected]


@pytest.mark.parametrize(
    ("status", "fields", "cause"),
    [
        (400, {"name": "repair"}, "must be one of"),
        (400, {"name": "kill"}, "Members: this cannot be empty"),
        (400, {"name": "kill", "values": {"numbers": " "}}, "Members: this cannot be empty"),
        (400, {"name": "kill", "values": ["infra1"]}, "must be a JSON object"),
        (400, {"name": "kill", "member": "infra1", "duration": "soon"}, "not a duration"),
        (400, {"name": "restart", "member": "infra1", "duration": "1s"}, "takes no duration"),
        (400, {"name": "lose-answer", "values": {"count": 1}}, "count must be a string"),
        (400, {"name": "lose-answer", "values": {"count": "1.5"}}, "not a whole number"),
        (400, {"name": "lose-answer", "values": {"prefix": "a\0"}}, "null byte"),
        (409, {"name": "lose-answer", "values": {"rate": "2"}}, "at most 1"),
        (400, {"name": "expire-lease", "values": {"prefx": "a"}}, "no parameter 'prefx'"),
        (400, {"name": "expire-lease", "member": "infra1"}, "takes no member"),
        (400, {"name": "rollback", "values": {"snapshot": "local.json"}}, "absolute path"),
        (400, {"name": "rollback", "values": {"snapshot": "/nonexistent"}}, "no file"),
    ],
)
def test_bad_input_names_its_cause_and_injects_nothing(running, status, fields, cause):
    ui = running[0]
    assert cause in ui.call("fault", status, confirmed=True, **fields)["error"]
    assert ui.call("faults")["faults"] == []


def test_the_route_discards_data_only_after_a_confirmation(ui, client, tmp_path):
    snapshot = tmp_path / "old.db"
    snapshot.write_bytes(b"".join(part.blob for part in client.snapshot()))
    first = client.put("later", "1").header.revision
    client.put("leased", "", lease=client.lease(600, renew=False))
    requests = {"compact-watch": {}, "expire-lease": {}, "rollback": {"snapshot": str(snapshot)}}
    with closing(client.watch("later", start_revision=first)) as events:
        next(events)  # compact-watch needs an open watch
        for name, values in requests.items():
            for answer in ({}, {"confirmed": False}, {"confirmed": "no"}):
                refusal = ui.call("fault", 428, name=name, values=values, **answer)
                assert refusal["error"].startswith(f"{name} discards ")
        assert client.get("leased").count == client.get("later", revision=first).count == 1
        ui.call("fault", name="compact-watch", confirmed=True)
    with pytest.raises(Compacted):
        client.get("later", revision=first)
    ui.call("fault", name="rollback", values=requests["rollback"], confirmed=True)
    assert client.get("later").count == 0


def test_the_page_expires_a_lease_only_once_the_loss_is_ticked(ui, client, visit):
    for key in ("doomed", "spared"):
        client.put(key, "", lease=client.lease(600, renew=False))
    page = visit(ui, "break")
    form = fill_in(page, "expire-lease", Prefix="doomed")
    form.get_by_role("button", name="Inject").click()
    expect(form.locator("input:invalid")).to_be_focused()
    assert client.get("doomed").count == 1
    form.get_by_label("Discard the chosen leases with all their keys").check()
    form.get_by_role("button", name="Inject").click()
    expect(page.get_by_role("status")).to_contain_text("hit 1 lease")
    assert (client.get("doomed").count, client.get("spared").count) == (0, 1)
    expect(fill_in(page, "expire-lease").get_by_role("checkbox")).not_to_be_checked()


def test_a_fault_that_is_added_to_the_catalogue_appears_with_its_form(visit, tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(LATER_FAULT)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with one_member(tmp_path, "--ephemeral")[1] as ui:
        page = visit(ui, "break", viewport={"width": 375, "height": 800})
        expect(page.get_by_label("All faults")).to_contain_text("stopping it deletes its keys")
        form = fill_in(page, "hiccup", Member="leader", Times="7", Duration="1h")
        expect(form).to_contain_text(re.compile("Make a member hiccup.*how often"))
        form.get_by_label("Discard its breath").check()
        form.get_by_role("button", name="Inject").click()
        expect(page.get_by_label("Injected faults")).to_contain_text("hiccup infra1hit 7 hiccups")
        expect(page.locator("footer code")).to_contain_text("hiccup leader --times=7 --for=1h")
        assert page.evaluate("document.documentElement.scrollWidth") <= 375


def test_the_command_for_proxies_brings_back_the_same_cluster_with_them(visit, tmp_path):
    _, local = one_member(tmp_path, "--tls", f"--data-dir={tmp_path / 'my data'}")
    with local as ui:
        ui.call("put", key="kept", value="", expected=0)
        command = fill_in(visit(ui, "break"), "lose-answer").locator("code").inner_text()
        assert ui.call("fault", 409, name="lose-answer")["error"].endswith(command)
    with started(tmp_path, *shlex.split(command)[1:]) as ui:
        ui.call("fault", name="fail", values={"error": "permission-denied"})
        assert [row["key"] for row in ui.call("children")["rows"]] == ["kept"]


def test_with_authentication_a_fault_takes_roots_password_and_never_shows_it(visit, tmp_path):
    data_dir = f"--data-dir={tmp_path / 'data'}"
    base, local = one_member(tmp_path, data_dir)
    endpoints = f"--endpoints=127.0.0.1:{base}"
    with local as ui:
        steps = ["user add root:hunter2", "user grant-role root root", "auth enable"]
        paste(" && ".join(f"kvstore {step} {endpoints}" for step in steps), tmp_path)
        wait_until(lambda: ui.call("faults")["needs_password"], WAIT_S, "the login is refused")
        assert "root's password" in ui.call("fault", 403, name="nospace")["error"]
        page = visit(ui, "break")
        button(page, "Start the probe").click()
        expect(page.get_by_label("Failed", exact=True).locator("b")).not_to_have_text("0")
        button(page, "Stop the probe").click()
        expect(button(page, "Start the probe")).to_be_visible()
        expect(page.get_by_label("Probe", exact=True).locator(".note")).to_have_count(0)
        form = fill_in(page, "nospace", Root="wrong")
        form.get_by_role("button", name="Inject").click()
        expect(form).to_contain_text("root's password is wrong")
        form.get_by_label("Root's password").fill("hunter2")
        form.get_by_role("button", name="Inject").click()
        expect(page.get_by_label("Injected faults")).to_contain_text("activenospace")
        expect(page.locator("footer code")).to_contain_text("nospace --user=root")
        assert "hunter2" not in page.content() + str(ui.call("faults"))
        page.get_by_text("Heal everything").click()
        expect(page.get_by_label("Injected faults")).to_have_count(0)

        with started(tmp_path, "ui", endpoints, "--write", data_dir, "--user=root:hunter2") as root:
            assert not root.call("faults")["takes_password"]
            assert "hit 1 alarm" in root.call("fault", name="nospace")["output"]
