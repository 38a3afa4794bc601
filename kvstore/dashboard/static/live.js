// The live page: changes as they happen, newest first.

import {Latest, post, Refusal, showCommand} from "./api.js";
import {draw, h} from "./dom.js";
import {address} from "./route.js";
import {clock, counted, number, visible} from "./text.js";
import {alert, button, debounced, field, keyLink} from "./widgets.js";

export const title = "Live";
const KEPT = 200;
const watching = new Latest();
let prefix = "";
let rows = [];
let frozen = null; // the rows on the screen while paused, and the total at that time
let total = 0;
let connected = false;
let entered = false;
let serial = 0;

async function* messages(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; ; ) {
    const {value, done} = await reader.read().catch(() => ({done: true}));
    if (done) throw new Refusal(0, {error: "The connection to the dashboard's process has ended."});
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    for (const line of lines) yield JSON.parse(line);
  }
}

function add(added) {
  const time = clock(new Date());
  rows = [...added.reverse().map((row) => ({...row, time, id: (serial += 1)})), ...rows].slice(0, KEPT);
}

function watch() {
  connected = false;
  watching.run(async (signal) => {
    for await (const message of messages(await post("events", {prefix}, signal))) {
      if (message.error) throw new Refusal(0, message);
      if (message.command) {
        showCommand(message.command);
        if (watching.error && rows.length) add([{note: "The watch started again. Changes in between are missing."}]);
        watching.error = null;
      }
      const {events = [], skipped: {puts = 0, deletes = 0} = {}} = message;
      const kinds = [puts && counted(puts, "more put"), deletes && counted(deletes, "more delete")].filter(Boolean);
      add(kinds.length ? [{note: `${kinds.join(" and ")}, too fast to list`}, ...events] : events);
      total += events.length + puts + deletes;
      ({connected} = message);
      draw();
    }
  });
}

function clear() {
  [rows, total, frozen] = [[], 0, null];
  draw();
}

export function enter(parameters) {
  prefix = parameters.prefix ?? "";
  entered = true;
  clear();
  watch();
}

export function leave() {
  entered = false;
  watching.abort();
}

export const tick = () => watching.busy || watch();

const restart = debounced(() => {
  if (!entered) return;
  history.replaceState(null, "", address("live", {prefix}));
  enter({prefix});
});

function rowView(row) {
  if (row.note) return h("li.summary", {key: row.id}, h("time", row.time), h("i", row.note));
  return h("li", {key: row.id},
    h("time", row.time), h("span.badge", {class: row.version ? "ok" : "bad"}, row.version ? "PUT" : "DEL"),
    keyLink(row.key), h("span.preview", visible(row.preview)), h("span.count", `at ${number(row.revision)}`));
}

export function view() {
  const pause = () => {
    frozen = frozen ? null : {rows, total};
    draw();
  };
  const listed = frozen?.rows ?? rows;
  const state = watching.error ? "Not watching" : !connected ? "Looking for a member…" : frozen ? `Paused; ${counted(total - frozen.total, "new event")}` : `Watching; ${counted(total, "event")}`;
  return [
    h("h1.unseen", title),
    h("div.row.controls",
      field("Watch prefix", prefix, (text) => ((prefix = text), restart()), {type: "search", placeholder: "all keys"}),
      button(frozen ? "Resume" : "Pause", pause), button("Clear", clear)),
    alert(watching.error),
    h("section.card", {"aria-label": "Events"},
      h("p.health", {class: connected && !watching.error && !frozen ? "ok" : "warn"}, state),
      h("ol.events", listed.map(rowView)),
      !listed.length && h("p.dim", "Changes appear here as they happen.")),
  ];
}
