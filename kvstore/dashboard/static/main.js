// The frame: navigation, keyboard shortcuts, the last command, and polling the cluster.

import {app, call, keepPinging} from "./api.js";
import * as breakIt from "./break.js";
import * as calls from "./calls.js";
import * as cluster from "./cluster.js";
import {draw, h, mount} from "./dom.js";
import * as keys from "./keys.js";
import * as leases from "./leases.js";
import * as live from "./live.js";
import {address, current} from "./route.js";
import * as space from "./space.js";
import {visible} from "./text.js";
import {button, closeDialog, command, dialog, dialogView} from "./widgets.js";

const POLL_MS = 1000;
// A page has title and view(), and may have enter(parameters), leave(), tick() and restored().
// After a restore the same revisions name other changes, so every page gives up what it has read.
const pages = {cluster, keys, live, leases, space, calls, break: breakIt};
let shown = null;

const offered = () => Object.keys(pages).filter((page) => page !== "break" || app.session?.faults);

function navigate() {
  const {page, parameters} = current();
  const next = offered().includes(page) ? page : "cluster";
  if (next !== shown) {
    pages[shown]?.leave?.();
    Object.assign(app, {command: "", notice: null});
  }
  shown = next;
  document.title = `${pages[shown].title} – kvstore`;
  pages[shown].enter?.(parameters);
  draw();
}

function showShortcuts() {
  const shortcuts = [
    [`1 to ${offered().length}`, "go to a page"],
    ["/", "search"],
    ["↑ ↓ ← → Enter", "move in the tree, open a folder or key"],
    ["Ctrl+Enter", "save an edit"],
    ["Esc", "close a dialog, leave a field"],
    ["?", "show this list"],
  ];
  const body = () => h("dl", shortcuts.map(([key, effect]) => [h("dt", h("kbd", key)), h("dd", effect)]));
  dialog({title: "Keyboard", body});
}

function onKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog")) return;
  if (event.target.matches("textarea, input:not([type=range], [type=checkbox])")) {
    if (event.key === "Escape") event.target.blur();
    return;
  }
  const page = offered()[event.key - 1];
  if (page) location.hash = address(page);
  else if (event.key === "?") showShortcuts();
  else if (event.key === "/") {
    if (!document.querySelector("[type=search]")) {
      history.pushState(null, "", address("keys"));
      navigate();
    }
    queueMicrotask(() => document.querySelector("[type=search]").focus());
  } else return;
  event.preventDefault();
}

function banner() {
  if (app.disconnected) return `${app.disconnected} Everything here may be outdated.`;
  if (!app.cluster || app.cluster.quorum || shown === "cluster") return "";
  const lost = app.cluster.quorum_lost;
  return `${app.cluster.summary} ${lost ? "Nothing can be written here, and what" : "What"} is shown may be stale.`;
}

function view() {
  const tab = (page) => h("a", {href: address(page), "aria-current": page === shown && "page"}, pages[page].title);
  const dismiss = () => {
    app.notice = null;
    draw();
  };
  const {session, notice} = app;
  return [
    h("header",
      h("span.brand", h("img", {src: "/static/icon.svg", alt: "", width: 22, height: 22}), "kvstore"),
      h("nav", {"aria-label": "Pages"}, offered().map(tab)),
      h("div.row.end",
        app.cluster && shown !== "cluster" && h("a.health", {href: address("cluster"), class: cluster.tone()}, cluster.summary()),
        session?.user && h("span.badge", {title: "The user of this dashboard"}, visible(session.user)),
        session && !session.write && h("span.badge", {title: "Start kvstore ui with --write to allow changes"}, "read-only"),
        button("?", showShortcuts, {"aria-label": "Keyboard shortcuts", class: "round"}))),
    banner() && h("p.banner", {role: "alert"}, visible(banner())),
    h("main", {key: shown ?? ""}, pages[shown]?.view()),
    h("footer", {key: "footer"},
      h("div", {role: "status"},
        notice && h("p.toast", {class: notice.kind}, h("span", visible(notice.text, {block: true})), button("×", dismiss, {"aria-label": "Dismiss"}))),
      app.command && h("section", {"aria-label": "The same in a terminal"}, h("span.label", "In a terminal"), command(app.command))),
    dialogView(),
  ];
}

async function poll() {
  try {
    if (!app.session) {
      app.session = await call("session");
      navigate();
    }
    if (!document.hidden) {
      const before = app.cluster;
      app.cluster = await call("cluster");
      if (before && before.restores !== app.cluster.restores) for (const page of Object.values(pages)) page.restored?.();
      app.disconnected = "";
      cluster.record(app.cluster);
      pages[shown].tick?.();
    }
  } catch (error) {
    app.disconnected = error.message;
  }
  draw();
  setTimeout(poll, pages[shown]?.pollMs ?? POLL_MS);
}

addEventListener("hashchange", (event) => {
  if (event.isTrusted) closeDialog(); // its question was about the view that the user has left
  if (app.session) navigate();
});
addEventListener("keydown", onKey);
mount(view);
poll();
keepPinging();
