// The history of a key: its versions and deletions, what each changed, and restoring one.

import {app, call, Latest, notify} from "./api.js";
import {draw, h} from "./dom.js";
import {changed, selection, read} from "./selection.js";
import {name, number, visible} from "./text.js";
import {alert, button, command, compare, dialog, diffView, failure} from "./widgets.js";

const loading = new Latest();
const comparing = new Latest();
let past = {key: null, rows: []};
let chosen = null; // {revision, diff}

// A key that changes all the time must not pull the rows away from someone who is reading them.
const reading = () => chosen || past.paged;

export function load(key, {replay}) {
  [past, chosen] = [{key, rows: []}, null];
  fetchRows(0, replay, true);
}

// Bring the rows up to date with a new reading of the key. While they are being read, do nothing:
// `isBehind` then asks for another reading.
export function follow({current_revision: current, view}) {
  past.behind = loading.busy;
  if (past.behind) return;
  if (mayRetry()) return fetchRows(0, false, true);
  const rewritten = view.oldest !== past.view?.oldest || (view.newest < past.checked && !view.stale); // compacted or restored
  if (rewritten) return fetchRows(0, false, true);
  const listed = past.rows[0]?.version ? past.rows[0].revision : 0;
  if (current !== listed || past.outdated) return renew();
  // A key that is still missing may have been put and deleted.
  if (current || view.stale || view.newest === past.checked) return;
  const mine = past;
  loading.run(async (signal) => {
    const {maybe} = await call("was-deleted", {key: mine.key, after: mine.checked, until: view.newest}, {signal});
    Object.assign(mine, {checked: view.newest, outdated: maybe});
    if (maybe) renew();
  });
}

// A replay that has timed out would probably do so again, so only the user repeats it.
const mayRetry = () => Boolean(loading.error) && loading.error.status !== 504;
export const isBehind = () => past.behind || mayRetry();

function renew() {
  past.outdated = true;
  if (!reading()) fetchRows(0, false, true);
}

// `checked` is the revision up to which the rows are known to be complete.
function fetchRows(cursor, replay, quiet) {
  const mine = past;
  loading.run(async (signal) => {
    const response = await read("versions", {key: mine.key, cursor, replay}, {quiet, signal});
    if (cursor && response.view.oldest !== mine.view.oldest) return fetchRows(0, false, true);
    if (!cursor) Object.assign(mine, {rows: [], checked: response.view.newest, outdated: false});
    Object.assign(mine, response, {rows: [...mine.rows, ...response.rows], paged: cursor > 0});
    if (!mine.rows.some(({revision}) => revision === chosen?.revision)) chosen = null;
  });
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
        const response = await call("put", {...change, seen: now.entry?.value});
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
  if (loading.error) return null;
  return h("p.dim", oldest > 1 ? `History before revision ${number(oldest)} was compacted.` : "That is all: nothing is compacted.");
}

export function view(showSecrets) {
  if (past.key !== selection.key) return null;
  return h("section.history", {"aria-label": "History"},
    h("div.row.spread", h("h3", "History"), past.outdated && reading() && button("Show newer versions", () => fetchRows(0, false, false), {class: "small"})),
    h("ol", past.rows.map((row, index) => rowView(row, index, showSecrets))), failure(loading.error, past.view), end());
}
