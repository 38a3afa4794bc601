"""The keys page in Chromium, against kvstore and etcd."""

from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from kvstore.client import Put
from kvstore.cluster.processes.launch import wait_until
from tests.dashboard.monitor.shell import HOSTILE, WAIT_S, paste
from tests.dashboard.web.dashboards import ON_ONE_SERVER, button


def item(page, name):
    return page.get_by_role("treeitem").filter(has=page.locator(f"bdi:text-is({name!r})"))


def value(page):
    return page.get_by_label("Value", exact=True)


def copied_command(page):
    page.locator("footer").get_by_label("Copy the command").click()
    expect(page.get_by_role("status")).to_contain_text("Copied")
    return page.evaluate("navigator.clipboard.readText()")


def test_the_tree_is_browsed_searched_and_follows_changes(ui, client, visit):
    client.txn(then=[Put(f"users/{number:03}", "x") for number in range(120)])
    client.put("config/db/url", "postgres")
    page = visit(ui, "keys")
    expect(item(page, "users/")).to_contain_text("120")
    item(page, "users/").click()
    expect(page.locator("footer code")).to_have_text("kvstore get --prefix --keys-only users/")
    page.get_by_text("Show more").click()
    item(page, "119").click()
    expect(value(page)).to_have_text("x")
    client.put("users/119", "changed elsewhere")
    client.put("added", "")
    expect(value(page)).to_have_text("changed elsewhere")
    expect(item(page, "added")).to_be_visible()

    page.get_by_label("Search").press_sequentially("DB/u")
    expect(page.get_by_role("treeitem")).to_have_text(["config/db/url"])
    page.get_by_label("Under prefix").fill("users/")
    expect(page.get_by_text("No key contains that.")).to_be_visible()
    page.reload()
    expect(value(page)).to_have_text("changed elsewhere")


@ON_ONE_SERVER
def test_values_are_shown_as_text_json_and_hex(ui, client, visit):
    raw = '{"id":12345678901234567890,"a":[],"s":"x, y:"}'
    client.put("json", raw)
    page = visit(ui, "keys?key=json")
    expect(button(page, "JSON")).to_have_attribute("aria-pressed", "true")
    assert (
        value(page).inner_text()
        == '{\n  "id": 12345678901234567890,\n  "a": [],\n  "s": "x, y:"\n}'
    )
    button(page, "Text").click()
    expect(value(page)).to_have_text(raw)
    button(page, "Hex").click()
    expect(value(page)).to_contain_text("0000 7b 22 69 64")


def test_a_key_is_created_and_edited_and_keeps_its_lease_and_line_ends(ui, client, visit, tmp_path):
    lease = client.lease(600)
    client.put("windows", "a\r\nb\r\n", lease=lease)
    page = visit(ui, "keys")
    button(page, "New key").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Key").fill("windows")
    button(dialog, "Hex").click()
    dialog.get_by_label("New value").fill("ff 0")
    button(dialog, "Create").click()
    expect(dialog.get_by_role("alert")).to_contain_text("two digits")
    dialog.get_by_label("New value").fill("ff 00 c3a9")
    button(dialog, "Create").click()
    expect(dialog.get_by_role("alert")).to_contain_text("exists already")
    dialog.get_by_label("Key").fill("new")
    button(dialog, "Create").click()
    expect(value(page)).to_contain_text("ff 00 c3 a9")
    assert client.value(b"new") == b"\xff\0\xc3\xa9"
    client.delete("new")
    paste(copied_command(page), tmp_path)
    assert client.value(b"new") == b"\xff\0\xc3\xa9"

    item(page, "windows").click()
    expect(value(page)).to_contain_text("b")
    button(page, "Edit").click()
    page.keyboard.press("Control+End")
    page.keyboard.type("c\n")
    expect(page.get_by_label("New value")).to_have_value("a\nb\nc\n")
    page.keyboard.press("Control+Enter")
    expect(page.get_by_role("status")).to_contain_text("Saved")
    entry = client.entry("windows")
    assert (entry.value, entry.lease) == ("a\r\nb\r\nc\r\n", lease.id)


def test_a_concurrent_change_is_shown_and_never_overwritten(ui, client, visit):
    client.put("key", "first")
    client.put("other", "elsewhere")
    page = visit(ui, "keys?key=key")
    button(page, "Edit").click()
    page.get_by_label("New value").fill("mine")
    revision = client.put("key", "theirs").header.revision
    button(page, "Save").click()
    expect(page.get_by_text("so nothing was written")).to_be_visible()
    expect(page.get_by_label("Difference")).to_have_text("- first+ theirs")
    assert client.value("key") == "theirs"

    item(page, "other").click()
    expect(value(page)).to_have_text("elsewhere")
    page.go_back()
    expect(page.get_by_label("New value")).to_have_value("mine")
    button(page, f"Replace revision {revision:,} with my draft").click()
    expect(value(page)).to_have_text("mine")
    assert client.value("key") == "mine"


@ON_ONE_SERVER
@pytest.mark.parametrize("types_on", [False, True])
def test_a_save_that_is_applied_after_its_timeout_is_not_blamed_on_others(
    ui, client, visit, types_on
):
    client.put("key", "first")
    page = visit(ui, "keys?key=key")
    held = []
    page.route("**/api/put", lambda request: held.append(request), times=1)
    button(page, "Edit").click()
    page.get_by_label("New value").fill("mine")
    button(page, "Save").click()
    expect(button(page, "Saving…")).to_be_disabled()
    # Only a call to the page runs its route handlers.
    wait_until(lambda: bool(page.title() and held), WAIT_S, "the request")
    held[0].fulfill(status=504, json={"error": "timed out"})
    expect(page.get_by_role("alert")).to_have_text("timed out")
    if types_on:
        page.get_by_label("New value").fill("mine, and more")
    revision = ui.call("put", **held[0].request.post_data_json)["revision"]
    expect(page.get_by_role("status")).to_contain_text(f"you saved, at revision {revision:,}")
    expect(page.get_by_role("alert")).to_have_count(0)
    if types_on:
        button(page, "Save").click()
    expect(value(page)).to_have_text("mine, and more" if types_on else "mine")


def test_a_value_that_is_no_longer_json_is_saved_only_after_a_question(ui, client, visit):
    client.put("config", '{"a": 1}')
    page = visit(ui, "keys?key=config")
    button(page, "Edit").click()
    page.get_by_label("New value").fill('{"a": ')
    button(page, "Save").click()
    expect(page.get_by_role("dialog")).to_contain_text("no longer valid JSON")
    assert client.value("config") == '{"a": 1}'
    button(page, "Save anyway").click()
    expect(page.get_by_role("status")).to_contain_text("Saved")
    assert client.value("config") == '{"a": '


def test_a_delete_shows_its_count_and_takes_no_more(ui, client, visit):
    client.txn(then=[Put(name, "x") for name in ("a/1", "a/2", "a/b/3", "a0", "single")])
    page = visit(ui, "keys?key=single")
    button(page.get_by_label("Key", exact=True), "Delete").click()
    button(page, "Delete 1 key").click()
    expect(page.get_by_text("This key does not exist now.")).to_be_visible()

    item(page, "a/").hover()
    page.get_by_label("Delete this folder").click()
    expect(page.get_by_role("dialog")).to_contain_text("Delete 3 keys?")
    client.put("a/late", "x")
    button(page, "Delete 3 keys").click()
    expect(page.get_by_role("dialog")).to_contain_text("nothing was deleted")
    expect(page.get_by_role("dialog")).to_contain_text("Delete 4 keys?")
    button(page, "Cancel").click()
    item(page, "a/").press("Delete")
    button(page, "Delete 4 keys").click()
    expect(page.get_by_role("treeitem")).to_have_text(["a0"])
    assert [entry.key for entry in client.scan("")] == ["a0"]


def test_the_slider_history_and_restore_reach_back_to_the_compaction(ui, client, visit):
    _, two, three, _ = (client.put("rate", f'{{"n":{n}}}').header.revision for n in range(1, 5))
    client.put("later", "")
    client.compact(two)
    page = visit(ui, "keys?key=rate")
    history = page.get_by_label("History")
    expect(history).to_contain_text(f"History before revision {two:,} was compacted.")
    expect(history.locator("b")).to_have_text(["v4", "v3", "v2"])
    history.get_by_text("v3").click()
    expect(history.locator("del, ins")).to_have_text(['- "n": 2', '+ "n": 3'])

    slider = page.get_by_label("Move through revisions")
    slider.press("Home")
    expect(value(page)).to_contain_text('"n": 2')
    expect(page.get_by_role("treeitem")).to_have_text(["rate"])
    slider.press("ArrowRight")
    expect(page.locator("footer code")).to_have_text(f"kvstore get --rev={three} rate")
    page.get_by_label("Revision", exact=True).fill(str(two - 1))
    expect(page.get_by_label("Key", exact=True)).to_contain_text(f"The oldest one is {two:,}")
    button(page, "Now").click()
    expect(value(page)).to_contain_text('"n": 4')

    button(page, f"Restore revision {two}").click()
    expect(page.get_by_role("dialog").locator("ins")).to_have_text('+ "n": 2')
    client.put("rate", '{"n":5}')
    button(page, "Restore").click()
    expect(page.get_by_role("dialog")).to_contain_text("nothing was written")
    button(page, "Cancel").click()
    slider.press("Home")
    button(page, "Restore this version").click()
    button(page, "Restore").click()
    expect(history.locator("b").first).to_have_text("v6")
    assert client.value("rate") == '{"n":2}'


def test_a_compaction_is_noticed_without_a_write(ui, client, visit):
    revision = [client.put("key", value).header.revision for value in "abc"][-1]
    page = visit(ui, "keys?key=key")
    expect(page.get_by_label("History").locator("b")).to_have_text(["v3", "v2", "v1"])
    client.compact(revision)
    expect(page.get_by_label("History").locator("b")).to_have_text(["v3"])
    expect(page.get_by_text(f"{revision:,}: compacted before this")).to_be_visible()


@ON_ONE_SERVER
def test_a_link_opens_its_folders_and_leaving_closes_a_dialog(ui, client, visit):
    client.txn(then=[Put(name, "x") for name in ("top", "a/b/leaf", "a/other")])
    page = visit(ui, "keys?key=top")
    expect(item(page, "a/")).to_be_visible()
    page.goto(f"{ui.url}#/keys?key=a/b/leaf")
    expect(item(page, "leaf")).to_have_attribute("aria-selected", "true")
    button(page.get_by_label("Key", exact=True), "Delete").click()
    expect(page.get_by_role("dialog")).to_contain_text('del -- "a/b/leaf"')
    page.go_back()
    expect(page.locator("dialog")).to_have_count(0)


@ON_ONE_SERVER
def test_the_command_for_a_draft_saves_it(ui, client, visit, tmp_path):
    client.put("key", "old")
    page = visit(ui, "keys?key=key")
    button(page, "Edit").click()
    page.get_by_label("New value").fill("new")
    expect(page.locator("footer code")).to_contain_text('"key" "new"')
    paste(copied_command(page), tmp_path)
    assert client.value("key") == "new"


def test_a_deleted_key_is_found_and_restored(ui, client, visit):
    revision = client.put("gone", b"\xff precious").header.revision
    client.delete("gone")
    page = visit(ui, "keys")
    button(page, "Show deleted keys").click()
    button(page.get_by_label("Deleted keys"), "gone").click()
    expect(page.get_by_label("History").locator("b")).to_have_text(["deleted", "v1"])
    button(page, f"Restore revision {revision}").click()
    button(page, "Restore").click()
    expect(item(page, "gone")).to_be_visible()
    expect(button(page.get_by_label("Deleted keys"), "gone")).to_have_count(0)
    assert client.value(b"gone") == b"\xff precious"


@ON_ONE_SERVER
def test_any_bytes_stay_text_and_survive_an_edit(ui, client, visit, tmp_path):
    page = visit(ui, "keys")
    for data in HOSTILE:
        client.put(data, data)
        page.goto(f"{ui.url}#/keys?key={quote(data)}")
        expect(page.get_by_label("History").locator("b")).to_have_text(["v1"])
        assert data + b"\n" + data in paste(copied_command(page), tmp_path)
        button(page, "Edit").click()
        button(page, "Hex").click()
        button(page, "Text").click()
        button(page, "Save").click()
        expect(page.get_by_label("History").locator("b")).to_have_text(["v2", "v1"])
        assert client.value(data) == data
    tree = page.get_by_role("tree")
    for shown in (
        "<img src=x onerror=alert(1)>",
        r"two\nlines\r\n",
        r"\xff\xfe\xc3 not",
        r"nul\x00",
    ):
        expect(tree).to_contain_text(shown)
    expect(tree).to_contain_text(r"é 名前 🙂 \xe2\x80\xaeevil \x1b[31m %41 & #")
    assert page.locator("main img, main script").count() == 0


@ON_ONE_SERVER
def test_a_joiner_is_escaped_unless_it_is_part_of_an_emoji(ui, client, visit):
    family = "👩\u200d👩\u200d👧"
    client.put("key", f"{family} a\u200db 🙂\u200d🙂")
    shown = value(visit(ui, "keys?key=key"))
    expect(shown.locator(".escape")).to_have_count(2)
    assert shown.text_content() == rf"{family} a\xe2\x80\x8db 🙂\xe2\x80\x8d🙂"


@ON_ONE_SERVER
def test_escape_asks_before_it_discards_a_new_value(ui, client, visit):
    page = visit(ui, "keys")
    button(page, "New key").click()
    page.get_by_label("New value").fill("typed")
    for _ in range(3):
        page.keyboard.press("Escape")
    button(page, "Keep it").click()
    expect(page.get_by_label("New value")).to_have_value("typed")
    page.keyboard.press("Escape")
    button(page, "Discard").click()
    expect(page.locator("dialog")).to_have_count(0)


@ON_ONE_SERVER
def test_the_focus_stays_with_the_key_after_save_cancel_and_delete(ui, client, visit):
    client.put("key", "value")
    page = visit(ui, "keys?key=key")
    key = page.get_by_label("Key", exact=True)
    for first, second in (("Edit", "Cancel"), ("Edit", "Save"), ("Delete", "Delete 1 key")):
        button(key, first).press("Enter")
        button(page, second).press("Enter")
        expect(key).to_be_focused()
        if second == "Save":
            expect(key).to_contain_text("version 2")


@ON_ONE_SERVER
def test_the_keyboard_is_enough(ui, client, visit):
    client.txn(then=[Put(name, name) for name in ("a/1", "a/2", "b")])
    page = visit(ui)
    expect(page.get_by_role("heading", level=1)).to_contain_text("1 of 1 member serves")
    press = page.keyboard.press
    press("?")
    expect(page.get_by_role("dialog")).to_contain_text("Keyboard")
    press("Escape")
    expect(page.locator("dialog")).to_have_count(0)
    press("/")
    expect(page.get_by_label("Search")).to_be_focused()
    expect(item(page, "b")).to_be_visible()
    press("ArrowDown")
    press("ArrowRight")
    expect(item(page, "2")).to_be_visible()
    for key in ("ArrowDown", "ArrowDown", "Enter"):
        press(key)
    expect(value(page)).to_have_text("a/2")
    client.put("a/0", "above the focus")
    expect(item(page, "0")).to_be_visible()
    expect(item(page, "2")).to_be_focused()
    press("ArrowLeft")
    press("ArrowLeft")
    expect(item(page, "2")).to_have_count(0)
    press("4")
    expect(page).to_have_title("Leases – kvstore")
