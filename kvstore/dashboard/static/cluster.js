// The cluster page: one sentence, the problems, then the details.

import {app, showCommand} from "./api.js";
import {h} from "./dom.js";
import {picture, roleOf, toneOf} from "./picture.js";
import {name, number, size, visible} from "./text.js";
import {command, tile} from "./widgets.js";

export const title = "Cluster";
const SAMPLES = 60;
const samples = {writes: [], reads: []};

function sum(cluster, field) {
  const values = cluster.members.map((member) => member[field]).filter((value) => value !== null);
  return values.length ? values.reduce((a, b) => a + b) : null;
}

export function record(cluster) {
  samples.writes = [...samples.writes, cluster.writes_per_s ?? 0].slice(-SAMPLES);
  samples.reads = [...samples.reads, sum(cluster, "reads_per_s") ?? 0].slice(-SAMPLES);
}

export const tone = () => (app.disconnected || !app.cluster.quorum ? "bad" : app.cluster.problems.length ? "warn" : "ok");
export const summary = () => [app.disconnected && "Last known: ", visible(app.cluster.summary)];
export const enter = () => showCommand("kvstore status");

function sparkline(values) {
  const most = Math.max(...values, 5);
  const points = values.map((value, i) => `${(100 * i) / Math.max(values.length - 1, 1)},${29 - (27 * value) / most}`);
  return h("svg.sparkline", {viewBox: "0 0 100 30", preserveAspectRatio: "none", "aria-hidden": "true"},
    h("polygon", {points: `0,30 ${points.join(" ")} 100,30`}), h("polyline", {points: points.join(" ")}));
}

function quota({members}) {
  const share = (member) => (member.quota_bytes ? member.db_bytes / member.quota_bytes : 0);
  const [fullest] = [...members].sort((a, b) => share(b) - share(a) || b.db_bytes - a.db_bytes);
  if (!fullest.quota_bytes) return tile("Database", size(fullest.db_bytes));
  return tile("Quota used", `${number(100 * share(fullest))}%`,
    h("progress", {max: 1, value: Math.min(share(fullest), 1), class: share(fullest) >= 0.8 && "warn", "aria-label": "Share of the quota"}),
    h("span.dim", `${size(fullest.db_bytes)} of ${size(fullest.quota_bytes)}`));
}

function memberTable(cluster) {
  const ms = (value) => (value === null ? "–" : `${value.toFixed(1)} ms`);
  const columns = {
    Endpoint: (member) => name(member.endpoint || "–"),
    Term: (member) => number(member.term || null),
    Committed: (member) => number(member.commit_index),
    Applied: (member) => number(member.applied_index),
    "Entries behind": (member) => number(member.lag),
    Read: (member) => ms(member.read_ms),
    Fsync: (member) => ms(member.fsync_ms),
    Database: (member) => size(member.db_bytes),
    Version: (member) => member.version || "–",
  };
  const align = (label) => label !== "Endpoint" && "n";
  const row = (member) => {
    const role = roleOf(member, cluster);
    return h("tr", h("th", {scope: "row"}, name(member.name)), h("td", h("span.badge", {class: toneOf(role)}, role)),
      Object.entries(columns).map(([label, cell]) => h("td", {"data-label": label, class: align(label)}, cell(member))));
  };
  return h("div.card", h("table.stacked", {"aria-label": "Members"},
    h("thead", h("tr", ["Member", "State"].map((label) => h("th", label)), Object.keys(columns).map((label) => h("th", {class: align(label)}, label)))),
    h("tbody", cluster.members.map(row))));
}

export function view() {
  const {cluster} = app;
  if (!cluster) return h("p.dim", "Asking the members…");
  const current = cluster.members.filter((member) => member.serves || !cluster.quorum);
  const alarms = [...new Set(current.flatMap((member) => member.alarms.map(([kind]) => kind)))];
  const known = cluster.members.some((member) => member.answers);
  const problem = (each) => h("li.note", {class: tone()}, h("p", visible(each.text)), command(each.command));
  return [
    h("h1.health", {class: tone(), "aria-live": "polite"}, summary()),
    cluster.problems.length > 0 && h("ul.stack", {"aria-label": "Problems"}, cluster.problems.map(problem)),
    h("div.overview",
      h("div.card.centred", picture(cluster)),
      h("div.tiles",
        tile("Writes a second", number(cluster.writes_per_s), sparkline(samples.writes)),
        tile("Reads a second", number(sum(cluster, "reads_per_s")), sparkline(samples.reads)),
        quota(cluster),
        tile("Revision", number(cluster.revision || null), cluster.term > 0 && h("span.dim", cluster.quorum ? `term ${number(cluster.term)}` : "may be stale")),
        tile("Watchers", number(sum(cluster, "watchers"))),
        tile("Alarms", alarms.length ? h("span.bad.coloured", alarms.join(", ")) : current.some((member) => member.alarms_known) ? "none" : "–"))),
    memberTable(cluster),
    known && h("p.dim", visible(cluster.comparison.text)),
  ];
}
