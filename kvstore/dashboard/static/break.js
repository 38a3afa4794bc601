// The page that injects faults into a local cluster, and shows what they do to writes.

import {app, call, Latest, notify} from "./api.js";
import {catalogueView} from "./catalogue.js";
import {draw, h} from "./dom.js";
import {forgetLogs, logsView, pollLogs} from "./logs.js";
import {picture, roleOf, toneOf} from "./picture.js";
import {clock, name, number, visible} from "./text.js";
import {alert, button, failure, tile} from "./widgets.js";

export const title = "Break it";
export const pollMs = 350;
const WINDOW_S = 60;
const GAP_S = 0.15; // shorter gaps are not drawn
const ENDED_SHOWN = 3;
const DONE = {kill: "killed", pause: "paused", partition: "cut off"};
const loading = new Latest();
let state = null;
let forms = null;
let acting = false;

const load = () => loading.run(async (signal) => {
  forms ??= (await call("catalogue", {}, {signal})).forms;
  state = await call("faults", {}, {signal});
});
export const enter = load;

export function leave() {
  loading.abort();
  forgetLogs();
}

export function tick() {
  pollLogs();
  if (!loading.busy) load();
}

async function act(kind, body) {
  if (acting) return;
  acting = true;
  draw();
  try {
    await call(kind, body);
  } catch (error) {
    notify(error.message, "bad");
  }
  acting = false;
  load();
}

// The forms are far below the members and the probe, where a fault shows.
function showEffect() {
  const card = document.getElementById("faults");
  card?.focus({preventScroll: true});
  card?.scrollIntoView();
  load();
}

function faultsByMember() {
  const stopped = app.cluster.members.filter((member) => !state.running.includes(member.name));
  const hitsMembers = (fault) => fault.name in DONE && (fault.name !== "partition" || fault.targets.length === 1); // a group is not cut off from itself
  const injected = state.faults.filter(hitsMembers).flatMap((fault) => fault.targets.map((target) => [target, fault.name]));
  return new Map([...injected, ...stopped.map((member) => [member.name, "kill"])]);
}

function memberView(member, fault) {
  const role = roleOf(member, app.cluster);
  const offer = (label, kind, disabled) => button(label, () => act("fault", {name: kind, member: member.name}),
    {class: "danger", disabled: disabled || acting, "aria-label": `${label} ${member.name}`});
  return h("li.row.spread", {key: member.name},
    h("span.row", h("b", name(member.name)), h("span.badge", {class: fault ? "fault" : toneOf(role)}, DONE[fault] ?? role)),
    h("span.row",
      offer("Kill", "kill", fault === "kill"),
      offer("Pause", "pause", fault === "kill" || fault === "pause"),
      offer("Partition", "partition", Boolean(fault) || !state.links || app.cluster.members.length < 2)));
}

function injectedView() {
  const row = (active) => (fault) => h("li",
    h("span.badge", {class: active && "fault"}, active ? "active" : "ended"), h("span", visible(fault.text)),
    h("span.count", fault.hits && `hit ${fault.hits}`, fault.left_s != null && `, ${Math.ceil(fault.left_s)} s left`));
  const rows = [...state.faults.map(row(true)), ...(state.ended ?? []).slice(-ENDED_SHOWN).reverse().map(row(false))];
  return rows.length > 0 && h("ul.events", {"aria-label": "Injected faults"}, rows);
}

function legend() {
  const entries = [
    ["bar ok", "writes acknowledged"], ["bar gap", "no write acknowledged"], ["tick bad", "a write failed"],
    ["dot fault", "fault"], ["dot election", "election"], ["dot heal", "heal"],
  ];
  return h("ul.legend", {"aria-label": "Legend"}, entries.map(([look, meaning]) => h("li", h("i", {class: look}), meaning)));
}

function chart(probe) {
  const span = Math.min(Math.max(probe.age_s, 15), WINDOW_S);
  const x = (age) => `${100 * (1 - age / span)}%`;
  const runs = []; // [oldest, newest] of writes that followed each other closely
  for (const age of probe.ages_s) {
    if (runs.length && runs.at(-1)[1] - age < GAP_S) runs.at(-1)[1] = age;
    else runs.push([age, age]);
  }
  const bar = ([from, to]) => h("rect.writes", {x: x(from), width: `${(100 * (from - to + 0.05)) / span}%`, y: 22, height: 34});
  const failure = (age) => h("line.failure", {x1: x(age), x2: x(age), y1: 44, y2: 56});
  const mark = (entry) => h("g.mark", {class: entry.kind}, h("title", entry.text),
    h("line", {x1: x(entry.age_s), x2: x(entry.age_s), y1: 8, y2: 56}), h("circle", {cx: x(entry.age_s), cy: 8, r: 5}));
  return h("div",
    h("svg.chart", {role: "img", "aria-label": "Acknowledged writes over time"},
      h("rect.gap", {x: x(Math.min(probe.age_s, span)), y: 22, width: `${Math.min((100 * probe.age_s) / span, 100)}%`, height: 34}), h("g", runs.map(bar)),
      h("g", probe.failure_ages_s.filter((age) => age < span).map(failure)),
      state.timeline.filter((entry) => entry.age_s < span).map(mark)),
    h("div.row.spread.dim", h("span", `${number(span)} s ago`), h("span", "now")),
    legend());
}

const gapText = (seconds, {ended_in_gap: open}) => `${open ? "at least " : ""}${seconds.toFixed(2)} s`;

function probeView() {
  const {probe} = state;
  const running = Boolean(probe?.running);
  const stalled = running && probe.gap_s > 0.5;
  return h("section.card.stack", {"aria-label": "Probe"},
    h("div.row.spread.headline",
      h("p.dim", "The probe writes a key every 50 ms under ", name(state.prefix), " and reads them all back. Stopping it deletes them.",
        state.links && " Faults on calls hit its writes too."),
      button(running ? "Stop the probe" : "Start the probe", () => act("probe", {on: !running}), {class: !running && "solid"})),
    probe && h("div.tiles.four",
      tile("Acknowledged", number(probe.acknowledged)),
      tile("Failed", number(probe.failed), h("span.dim", `${number(probe.applied_failures)} applied all the same`)),
      tile("Lost", h("span.coloured", {class: probe.lost ? "bad" : "ok"}, number(probe.lost)), h("span.dim", `of ${number(probe.checked)} read back`)),
      stalled ? tile("No write for", h("span.coloured.warn", `${probe.gap_s.toFixed(1)} s`), h("span.dim", probe.error))
        : tile("Write gap", gapText(probe.longest_gap_s, probe), h("span.dim", probe.saw_fault ? "longest since the last fault" : "longest since the probe started"))),
    running && chart(probe),
    probe?.clean_up_error && h("p.note.warn", "The probe could not delete its keys (", visible(probe.clean_up_error), "). They may still be under ", name(probe.prefix), "."));
}

function timelineView() {
  const tones = {fault: "fault", election: "lead", heal: "ok"};
  const row = (entry) => h("li",
    h("time", clock(new Date(1000 * entry.at))), h("span.badge", {class: tones[entry.kind]}, entry.kind), h("span", visible(entry.text)),
    entry.gap_s !== null && h("span.count", `longest write gap ${gapText(entry.gap_s, entry)}`));
  return state.timeline.length > 0 && h("section.card", {"aria-label": "Timeline"}, h("ol.events", state.timeline.map(row).reverse()),
    state.timeline_is_cut && h("p.dim", `Only the last ${state.timeline.length} entries are kept.`));
}

export function view() {
  if (!state || !app.cluster) return alert(loading.error) ?? h("p.dim", "Asking the cluster…");
  const faults = faultsByMember();
  const broken = faults.size > 0 || state.faults.length > 0;
  return [
    h("h1.unseen", title),
    failure(loading.error, true),
    h("div.overview.compact",
      h("div.card.centred", picture(app.cluster, state.cuts)),
      h("section.card.stack", {id: "faults", tabindex: -1, "aria-label": "Faults", "aria-busy": String(acting)},
        h("ul.stack", app.cluster.members.map((member) => memberView(member, faults.get(member.name)))),
        injectedView(),
        !state.links && h("p.dim", "Partitions need proxies. The command that adds them is below."),
        h("div.row.end", acting && h("span.dim", "Working…"),
          button("Heal everything", () => act("fault", {name: "heal"}), {class: broken && "solid", disabled: acting})))),
    probeView(),
    logsView(),
    catalogueView(forms, state, showEffect),
    timelineView(),
  ];
}
