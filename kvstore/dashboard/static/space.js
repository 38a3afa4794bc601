// The page that shows what fills the database. Measuring reads every value, so it waits for a click.

import {call, Latest, showCommand} from "./api.js";
import {draw, h} from "./dom.js";
import {address} from "./route.js";
import {clock, counted, name, number, size} from "./text.js";
import {alert, button, command, field, keyLink, tile} from "./widgets.js";

export const title = "Space";
const loading = new Latest();
let usage = null;
let prefix = "";

function measure(under = prefix) {
  prefix = under;
  usage = null;
  loading.run(async (signal) => (usage = {...(await call("usage", {prefix}, {signal})), at: new Date()}));
}

export const enter = () => showCommand(usage?.command ?? "kvstore du");
export const leave = () => loading.abort();

export function restored() {
  if (loading.busy) measure();
  else if (usage) usage.restored = true;
}

function table(label, heading, rows, link) {
  const columns = {
    Live: (row) => size(row.live_bytes),
    History: (row) => size(row.history_bytes),
    Keys: (row) => number(row.keys),
    "Old versions": (row) => number(row.old_versions),
  };
  const whole = usage.total.live_bytes + usage.total.history_bytes;
  const line = (row) => h("tr",
    h("th", {scope: "row"}, link(row.name)),
    h("td", h("progress", {max: whole, value: row.live_bytes + row.history_bytes, "aria-label": "Share"})),
    Object.entries(columns).map(([column, cell]) => h("td.n", {"data-label": column}, cell(row))));
  return rows.length > 0 && [
    h("h2", label),
    h("div.card", h("table.stacked", {"aria-label": label},
      h("thead", h("tr", h("th", heading), h("th", "Share"), Object.keys(columns).map((column) => h("th.n", column)))),
      h("tbody", rows.map(line)))),
  ];
}

function prefixLink(under) {
  if (usage.prefixes.every((row) => row.name.startsWith(under))) {
    return h("a", {href: address("keys", {prefix: under})}, under ? ["directly under ", name(under)] : "at the top");
  }
  return button(name(under), () => measure(under), {class: "small"});
}

function result() {
  const {total, free_bytes: free} = usage;
  return [
    h("p.dim", total.name ? ["The keys under ", name(total.name)] : "All keys", `, as measured at ${clock(usage.at)}, at revision ${number(usage.revision)}.`),
    usage.restored && h("p.note.warn", {role: "alert"}, "The cluster has been restored since then. Measure again."),
    h("div.tiles.four",
      tile("Live", size(total.live_bytes), h("span.dim", counted(total.keys, "key"))),
      tile("History", size(total.history_bytes), h("span.dim", `since revision ${number(usage.oldest_revision)}`)),
      tile("Defragmenting frees", size(free), free !== null && h("span.dim", `of ${size(usage.db_bytes)}`)),
      tile("After a compaction", free === null ? size(null) : [total.name && "at least ", size(free + usage.compactable_bytes)],
        h("span.dim", total.name ? "which also discards the history outside this prefix" : "which discards all history"))),
    table("Largest prefixes", "Prefix", usage.prefixes, prefixLink),
    table("Largest keys", "Key", usage.keys, (key) => keyLink(key, {prefix: total.name})),
    h("h2", "To discard the history of all keys and shrink the files"),
    command(usage.free_command),
  ];
}

export function view() {
  const type = (typed) => {
    prefix = typed;
    draw();
  };
  const onsubmit = (event) => {
    event.preventDefault();
    measure();
  };
  return [
    h("h1.unseen", "Space"),
    h("form.row.controls", {onsubmit},
      field("Under prefix", prefix, type, {type: "search", placeholder: "all keys"}),
      h("button.solid", {type: "submit"}, loading.busy ? "Measuring…" : "Measure")),
    alert(loading.error),
    usage ? result() : h("p.card.dim", "Measuring reads all values and their history, which takes a while in a large store."),
  ];
}
