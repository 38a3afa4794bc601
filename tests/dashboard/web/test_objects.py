"""Kubernetes' objects in Chromium, against kvstore and etcd."""

from playwright.sync_api import expect

from tests.dashboard.web.dashboards import ON_ONE_SERVER, button
from tests.text.kube.values import DB, WEB, deployment, secret

ENCODED = "aHVudGVyMg=="


def test_an_object_is_read_only_yaml_and_its_history_names_fields(ui, client, visit):
    client.put(WEB, deployment(5))
    live = visit(ui, "live")
    expect(live.get_by_text("Watching;")).to_be_visible()
    client.put(WEB, deployment(7))
    expect(live.get_by_label("Events")).to_contain_text("kubectl: .spec.replicas: 5 → 7")

    page = visit(ui, f"keys?key={WEB.decode()}")
    expect(page.get_by_label("Value", exact=True)).to_contain_text("replicas: 7")
    expect(button(page, "Edit")).to_be_disabled()
    button(page, "Hex").click()
    expect(button(page, "Edit")).to_be_enabled()
    client.delete(WEB)
    page.get_by_text("kubectl: .spec.replicas: 5 → 7").click()
    expect(page.get_by_label("Difference")).to_have_text("~ .spec.replicas: 5 → 7")
    expect(page.get_by_text("Written by kubectl.")).to_be_visible()


@ON_ONE_SERVER
def test_a_secret_appears_nowhere_until_it_is_asked_for(ui, client, visit):
    client.put("plain", b"\0")
    first = client.put(DB, secret("hunter2")).header.revision
    client.put(DB, secret("other"))
    page = visit(ui, "keys?key=plain")
    expect(button(page, "Hex")).to_have_attribute("aria-pressed", "true")
    page.evaluate("key => location.hash = `#/keys?key=${key}`", DB.decode())
    expect(page.get_by_label("Value", exact=True)).to_contain_text("password: (hidden)")
    page.get_by_role("button", name="v2").click()
    expect(page.get_by_label("Difference")).to_contain_text("(hidden) → (hidden)")
    page.get_by_label(f"Restore revision {first}").click()
    expect(page.get_by_role("dialog")).to_contain_text("(hidden) → (hidden)")
    assert ENCODED not in page.content() and "hunter2" not in page.content()
    button(page, "Cancel").click()

    button(page, "Show the Secret's data").click()
    expect(page.get_by_label("Value", exact=True)).to_contain_text("password: b3RoZXI=")
    expect(page.get_by_label("Difference")).to_contain_text(ENCODED)
    button(page, "Hide the Secret's data").click()
    expect(page.get_by_label("Difference")).to_contain_text("(hidden) → (hidden)")
    expect(page.get_by_label("Value", exact=True)).to_contain_text("password: (hidden)")
