// The ends of the members' Raft logs, side by side.

import {call, Latest} from "./api.js";
import {h} from "./dom.js";
import {name} from "./text.js";
import {alert} from "./widgets.js";

const TONES = ["lead", "ok", "fault", "warn"]; // neighbouring terms differ in colour
const loading = new Latest();
let logs = null;

export const pollLogs = () => loading.busy || loading.run(async (signal) => {
  logs = await call("logs", {}, {signal});
});

export function forgetLogs() {
  loading.abort();
  logs = null;
}

function cellView({term, text, is_committed: isCommitted}) {
  if (!term) return h("td.dim", text);
  return h("td", {class: !isCommitted && "uncommitted", title: text},
    h("span.badge", {class: TONES[term % TONES.length]}, `${term}${isCommitted ? "" : "?"}`), ` ${text}`);
}

function tableView({indexes, columns}) {
  const head = (column) => h("th", name(column.name), !column.error && h("span.dim", ` term ${column.term}`));
  const row = (index, at) => h("tr", {key: index, class: at > 0 && index !== indexes[at - 1] + 1 && "skips"},
    h("th", {scope: "row"}, String(index)), columns.map((column) => cellView(column.cells[at])));
  return h("table.logs", h("thead", h("tr", h("th", "Index"), columns.map(head))), h("tbody", indexes.map(row)));
}

export function logsView() {
  return h("section.card.stack", {"aria-label": "Raft logs"},
    h("p.dim", "The end of each member's Raft log, as ", name("kvstore log"), " prints it. An entry begins with its term. A ? means that it is not known to be committed."),
    alert(loading.error) ?? (logs && [
      tableView(logs),
      logs.columns.map((column) => column.error && h("p.note.warn", `${column.name}: ${column.error}`)),
      !logs.shows_keys && h("p.dim", "Keys are hidden until a member confirms that this user may read them all."),
    ]));
}
