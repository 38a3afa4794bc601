// The keys page: the controls, with the tree on one side and a key on the other.

import {app} from "./api.js";
import {draw, h} from "./dom.js";
import {askForNewKey} from "./editor.js";
import * as entry from "./entry.js";
import {go, onChange, selection} from "./selection.js";
import {number} from "./text.js";
import * as tree from "./tree.js";
import {button, debounced, field} from "./widgets.js";

export const title = "Keys";
const typed = {search: "", prefix: "", rev: 0};
const apply = debounced(() => entered && go(typed, {replace: true}));
let entered = false;

export function enter(parameters) {
  const before = {...selection};
  const {key = "", prefix = "", search = ""} = parameters;
  const rev = /^\d{1,15}$/.test(parameters.rev) ? Number(parameters.rev) : 0;
  Object.assign(selection, {key, prefix, search, rev});
  Object.assign(typed, {prefix, search, rev});
  const changed = (...names) => !entered || names.some((name) => before[name] !== selection[name]);
  const unread = changed("key") && tree.reveal(key);
  if (changed("prefix", "search", "rev")) {
    tree.load({quiet: Boolean(key) && changed("key", "rev"), keep: !changed("prefix", "search"), withDeleted: true});
  } else if (unread) tree.load({quiet: true, keep: true});
  if (changed("key", "rev")) entry.load({replay: parameters.deleted === "yes"});
  entered = true;
}

export function leave() {
  entered = false;
  tree.leave();
}

export function tick() {
  tree.tick();
  entry.tick();
}

export function restored() {
  selection.view = null;
  entry.forget();
  if (!entered) return;
  tree.load({quiet: true});
  entry.load({quiet: true});
}

onChange(() => {
  tree.load({quiet: true, keep: true, withDeleted: true});
  entry.load({quiet: true});
});

function type(name, value) {
  typed[name] = value;
  apply();
  draw();
}

function trackView({oldest, newest, stale}) {
  const oninput = ({target}) => type("rev", target.valueAsNumber >= newest ? 0 : target.valueAsNumber);
  return h("div.track",
    h("input", {type: "range", min: oldest, max: newest, value: typed.rev || newest, oninput, "aria-label": "Move through revisions"}),
    h("div.row.spread.dim",
      h("span", oldest > 1 ? `${number(oldest)}: compacted before this` : "1: nothing is compacted"),
      stale ? h("span.badge.warn", "may be stale") : h("span", number(newest))));
}

function slider() {
  const known = (tree.isReadable() || entry.isReadable()) && selection.view;
  const digits = (text) => type("rev", Number(text.replace(/\D/g, "").slice(0, 15)));
  return h("div.card.slider", {class: selection.rev > 0 && "past"},
    field("Revision", typed.rev || "", digits, {inputmode: "numeric", placeholder: known ? `now: ${number(known.newest)}` : "now"}),
    known ? trackView(known) : h("p.track.dim", "The revisions appear once keys can be read."),
    button("Now", () => go({rev: 0}), {disabled: !selection.rev}));
}

export function view() {
  const onkeydown = (event) => {
    if (event.key === "Enter") tree.load({keep: true});
    else if (event.key === "ArrowDown") tree.focus();
    else return;
    event.preventDefault();
  };
  return [
    h("h1.unseen", title),
    h("div.row.controls",
      field("Search", typed.search, (text) => type("search", text), {type: "search", placeholder: "part of a key", onkeydown}),
      field("Under prefix", typed.prefix, (text) => type("prefix", text), {placeholder: "all keys"}),
      app.session.write && button("New key", () => askForNewKey(selection.prefix), {class: "solid"})),
    slider(),
    h("div.split", {class: selection.key && "chosen"}, tree.view(), entry.view()),
  ];
}
