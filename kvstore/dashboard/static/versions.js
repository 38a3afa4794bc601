// The history of a key: its versions and deletions, what each changed, and restoring one.

import {app, call, Latest, notify} from "./api.js";
import {draw, h} from "./dom.js";
import {changed, selection, read} from "./selection.js";
import {name, number, visible} from "./text.js";
import {alert, button, command, compare, dialog, diffView} from "./widgets.js";

const loading = new Latest();
const comparing = new Latest();
let past = {key: null, rows: []};
let chosen = null; // {revision, diff}

// A key that changes all the time must not pull the rows away from someone who is reading them.
const reading = () => chosen || past.paged;

export function load(key, {replay, fresh}) {
  if (fresh) [past, chosen] = [{key, rows: []}, null];
  else if (reading() || loading.busy) return void (past.outdated = true);
  fetchRows(0, replay, true);
}

async function fetchRows(cursor, replay, quiet) {
  const mine = past;
  if (!cursor) mine.outdated = false;
  await loading.run(async (signal) => {
    const response = await read("versions", {key: mine.key, cursor, replay}, {quiet, signal});
    Object.assign(mine, response, {rows: [...(cursor ? mine.rows : []), ...response.rows], paged: cursor > 0});
  });
  if (mine === past && mine.outdated && !reading() && !loading.busy) fetchRows(0, replay, true);
}

const entryAt = async (key, revision, options) => (await call("key", {key, revision}, options)).entry;

// Compare two entries (null: the key is missing). Kubernetes' objects are compared by their fields.
function difference(key, old, now, signal) {
  if (!old?.object && !now?.object) return compare(old?.value ?? null, now?.value ?? null, signal);
  return call("changes", {key, old: old?.value, new: now?.value, secrets: selection.secrets}, {signal});
}

export function compareAgain() {
  const row = past.rows.find(({revision}) => revision === chosen?.revision);
  chosen = null;
  if (row) choose(row);
}

function choose(row) {
  comparing.abort();
  const mine = (chosen = chosen?.revision === row.revision ? null : {revision: row.revision});
  if (!mine) return past.outdated ? fetchRows(0, false, true) : draw();
  comparing.run(async (signal) => {
    const now = await entryAt(past.key, row.read_at, {signal});
    mine.first = row.revision <= past.view.oldest && row.version !== 1;
    const old = row.revision > past.view.oldest ? await entryAt(past.key, row.revision - 1, {quiet: true, signal}) : null;
    mine.diff = await difference(past.key, old, now, signal);
  });
}

export async function askToRestore(key, revision) {
  try {
    const [{entry}, now] = await Promise.all([revision, 0].map((at) => call("key", {key, revision: at}, {quiet: true})));
    const diff = await difference(key, now.entry, entry);
    const change = {key, value: entry.value, expected: now.current_revision};
    const same = await call("put-command", change, {quiet: true});
    const lease = entry.lease && !now.entry ? " It will have no lease." : "";
    dialog({
      title: `Restore version ${number(entry.version)}?`,
      body: () => [h("p", name(key), ` gets its value of revision ${number(entry.mod_revision)} again.${lease}`), diffView(diff), !diff.hidden && command(same.command)],
      action: "Restore",
      confirm: async () => {
        const response = await call("put", change);
        notify(`Restored at revision ${number(response.revision)}.`);
        [chosen, past.paged] = [null, false];
        changed();
      },
    });
  } catch (error) {
    notify(error.message, "bad");
  }
}

function rowView(row, index, showSecrets) {
  const open = chosen?.revision === row.revision;
  const restorable = app.session.write && row.version > 0 && (index > 0 || past.outdated);
  return h("li", {key: row.revision, class: !row.version && "gone"},
    h("div.row",
      button([
        h("b", row.version ? `v${row.version}` : "deleted"),
        h("span.dim", `at ${number(row.revision)}`),
        h("span.preview", visible(row.preview ?? "")),
      ], () => choose(row), {class: "plain version", "aria-expanded": String(open)}),
      restorable && button("Restore", () => askToRestore(past.key, row.read_at), {class: "small", "aria-label": `Restore revision ${row.revision}`})),
    open && [alert(comparing.error), chosen.first && h("p.dim", "The version before this one was compacted."), chosen.diff && [
      chosen.diff.writer && !chosen.first && h("p.dim", "Written by ", name(chosen.diff.writer), "."), diffView(chosen.diff),
      chosen.diff.hidden && button("Show what is hidden", showSecrets, {class: "small"}),
    ]]);
}

function end() {
  if (!past.view) return !loading.error && h("p.dim", "Loading…");
  if (past.cursor) {
    const label = past.needs_replay ? "Look for deleted versions" : "Show older versions";
    return button(loading.busy ? "Loading…" : label, () => fetchRows(past.cursor, past.needs_replay, false), {class: "small"});
  }
  const {oldest} = past.view;
  return h("p.dim", oldest > 1 ? `History before revision ${number(oldest)} was compacted.` : "That is all: nothing is compacted.");
}

export function view(showSecrets) {
  if (past.key !== selection.key) return null;
  return h("section.history", {"aria-label": "History"},
    h("div.row.spread", h("h3", "History"), past.outdated && reading() && button("Show newer versions", () => fetchRows(0, false, false), {class: "small"})),
    h("ol", past.rows.map((row, index) => rowView(row, index, showSecrets))), alert(loading.error), end());
}
