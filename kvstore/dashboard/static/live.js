// The live page: changes as they happen, newest first.

import {app, call, Latest, messages, post, Refusal, showCommand} from "./api.js";
import {draw, h} from "./dom.js";
import {address} from "./route.js";
import {clock, counted, number, visible} from "./text.js";
import {alert, button, debounced, field, keyLink} from "./widgets.js";

export const title = "Live";
const KEPT = 200;
const OLDER = "older"; // the id of the gap that ends the list
const watching = new Latest();
let typed = "";
let prefix = null;
// A row is an event, a note, or a gap: {puts, deletes} that are only counted, in the revisions
// {first, last}. The oldest event of a gap is always the first of its revision.
let rows = [];
let frozen = null; // the rows on the screen while paused, and the total at that time
let total = 0;
let revision = 0; // the rows cover all changes up to here, so a new watch continues from it
let restores = 0; // the count of restores under which `revision` was read
let rolledBack = false;
let connected = false;
let entered = false;
let serial = 0;

const sizeOf = (gap) => gap.puts + gap.deletes;
const numbered = (row) => ({...row, id: (serial += 1)});
const asGap = (row) => (row.first ? row : {puts: row.version ? 1 : 0, deletes: row.version ? 0 : 1, first: row.revision, last: row.revision});
const joined = (newer, older) => ({puts: newer.puts + older.puts, deletes: newer.deletes + older.deletes, first: older.first, last: newer.last});
const rowsOf = ({events, skipped}) => [...events.toReversed(), ...(sizeOf(skipped) ? [skipped] : [])].map(numbered);

// Rows beyond KEPT become one gap. It ends at a note, where the store's history ends too.
function add(added) {
  rows = [...added, ...rows];
  if (!added.length || rows.length <= KEPT) return;
  const surplus = rows.splice(KEPT);
  const note = surplus.find((row) => row.note);
  const older = note ? surplus.slice(0, surplus.indexOf(note)) : surplus;
  if (older.length) rows.push({...older.map(asGap).reduce(joined), id: OLDER, time: ""});
  if (note) rows.push(note);
}

function watch() {
  connected = false;
  watching.run(async (signal) => {
    let began = 0; // the store has no times, so those of changes up to this revision are unknown
    for await (const message of messages(await post("events", {prefix, restores, after: rolledBack ? 0 : revision}, signal))) {
      if (signal.aborted) return;
      rolledBack ||= message.rolled_back;
      if (message.error) throw new Refusal(0, message);
      if (message.command) {
        showCommand(message.command);
        if (rolledBack || (revision && (message.revision !== revision || message.restores !== restores))) {
          add([numbered({note: `Changes up to revision ${number(message.revision)} may be missing: the history was compacted or restored.`})]);
        }
        [began, restores, rolledBack, watching.error] = [message.newest, message.restores, false, null];
      } else {
        const time = clock(new Date());
        add(rowsOf(message).map((row) => ({...row, time: (row.first ?? row.revision) > began ? time : ""})));
        total += message.events.length + sizeOf(message.skipped);
      }
      ({connected, revision} = message);
      draw();
    }
  });
}

// List the newest events of a gap. `rest` has the rows that then stand for it.
function fill(gap) {
  const {first, last} = gap;
  if (gap.id === OLDER) frozen ??= {rows, total}; // the next change would replace this gap
  (gap.reading ??= new Latest()).run(async (signal) => {
    gap.rest = rowsOf(await call("skipped", {prefix, first, last, count: sizeOf(gap)}, {signal}));
  });
}

const expanded = (row) => row.rest?.flatMap(expanded) ?? row;

function clear() {
  [rows, total, frozen] = [[], 0, null];
  draw();
}

export function enter(parameters) {
  typed = parameters.prefix ?? "";
  if (typed !== prefix) {
    [prefix, revision, rolledBack, watching.error] = [typed, 0, false, null];
    clear();
  }
  entered = true;
  watch();
}

export function leave() {
  entered = false;
  watching.abort();
}

export function tick() {
  if (rolledBack && !app.cluster.quorum) return; // the restore is not counted yet, and would be noted twice
  if (!watching.busy || (connected && restores < app.cluster.restores)) watch();
}

const restart = debounced(() => {
  if (!entered) return;
  history.replaceState(null, "", address("live", {prefix: typed}));
  enter({prefix: typed});
});

function gapView(gap, readable) {
  const kinds = [gap.puts && counted(gap.puts, "more put"), gap.deletes && counted(gap.deletes, "more delete")].filter(Boolean);
  const {busy = false, error} = gap.reading ?? {};
  return [h("i", kinds.join(" and ")), readable && button(busy ? "Loading…" : "Show them", () => fill(gap), {class: "small", disabled: busy}), alert(error)];
}

function rowView(row, readable) {
  const time = h("time", {title: !row.time && "The store does not record the time of a change."}, row.time || "earlier");
  if (row.note) return h("li.summary", {key: row.id}, h("i", row.note));
  if (row.first) return h("li.summary", {key: row.id}, time, gapView(row, readable));
  return h("li", {key: row.id},
    time, h("span.badge", {class: row.version ? "ok" : "bad"}, row.version ? "PUT" : "DEL"),
    keyLink(row.key, {prefix}), h("span.preview", visible(row.preview)), h("span.count", `at ${number(row.revision)}`));
}

export function view() {
  const pause = () => {
    frozen = frozen ? null : {rows, total};
    draw();
  };
  const listed = (frozen?.rows ?? rows).flatMap(expanded);
  const note = listed.findIndex((row) => row.note);
  const state = watching.error ? "Not watching" : !connected ? "Looking for a member…" : frozen ? `Paused; ${counted(total - frozen.total, "new event")}` : `Watching; ${counted(total, "event")}`;
  return [
    h("h1.unseen", title),
    h("div.row.controls",
      field("Watch prefix", typed, (text) => ((typed = text), restart()), {type: "search", placeholder: "all keys"}),
      button(frozen ? "Resume" : "Pause", pause), button("Clear", clear)),
    alert(watching.error),
    h("section.card", {"aria-label": "Events"},
      h("p.health", {class: connected && !watching.error && !frozen ? "ok" : "warn"}, state),
      h("ol.events", listed.map((row, index) => rowView(row, note < 0 || index < note))),
      !listed.length && h("p.dim", "Changes appear here as they happen.")),
  ];
}
