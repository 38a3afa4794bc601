// The page with the calls of all clients and their totals, as kvstore monitor prints them.

import {Latest, messages, post, Refusal, showCommand} from "./api.js";
import {draw, h} from "./dom.js";
import {alert, button, debounced, field} from "./widgets.js";

export const title = "Calls";
const monitoring = new Latest();
const filter = {prefix: "", method: "", client: "", "slower-than": "", failed: false, values: false};
let newest = null;
let frozen = null; // what stays on the screen while paused
let entered = false;

function start() {
  [newest, frozen, monitoring.error] = [null, null, null];
  monitoring.run(async (signal) => {
    for await (const message of messages(await post("calls", filter, signal))) {
      if (signal.aborted) return;
      if (message.error) throw new Refusal(0, message);
      if (!newest) showCommand(message.command);
      newest = message;
      draw();
    }
  });
}

export function enter() {
  entered = true;
  start();
}

export function leave() {
  entered = false;
  monitoring.abort();
}

const restart = debounced(() => entered && start(), 400);
const setter = (name) => (value) => {
  filter[name] = value;
  restart();
};
const checkbox = (label, name) =>
  h("label.row", h("input", {type: "checkbox", checked: filter[name], onchange: (event) => setter(name)(event.target.checked)}), label);

function table([label, [headings, ...rows]]) {
  const line = (cells) => h("tr", cells.map((cell, at) => h("td", {"data-label": headings[at]}, cell)));
  return h("div.card.scrolls", {key: label, tabindex: 0}, h("table.stacked.calls", {"aria-label": label},
    h("thead", h("tr", headings.map((heading) => h("th", heading)))), h("tbody", rows.map(line))));
}

export function view() {
  const shown = frozen ?? newest;
  const pause = () => {
    frozen = frozen ? null : newest;
    draw();
  };
  const state = monitoring.error ? "Not monitoring" : frozen ? "Paused" : newest ? "Monitoring" : "Connecting…";
  return [
    h("h1.unseen", title),
    h("div.row.controls",
      field("Prefix", filter.prefix, setter("prefix"), {type: "search", placeholder: "all keys"}),
      field("Method", filter.method, setter("method"), {placeholder: "Range,Txn"}),
      field("Client", filter.client, setter("client"), {placeholder: "user or process"}),
      field("Slower than", filter["slower-than"], setter("slower-than"), {placeholder: "50ms"}),
      checkbox("Only failures", "failed"), checkbox("Show values", "values"),
      button(frozen ? "Resume" : "Pause", pause), button("Start again", start)),
    alert(monitoring.error),
    h("p.health", {class: state === "Monitoring" ? "ok" : "warn"}, shown ? `${state}: ${shown.summary}` : state),
    h("div.stack", Object.entries(shown?.tables ?? {}).map(table)),
    h("section.card.scrolls", {"aria-label": "Latest calls", tabindex: 0},
      shown?.lines.length ? h("ol.events.calls", shown.lines.map((line) => h("li", line))) : h("p.dim", "Calls appear here as they end, the newest first.")),
  ];
}
