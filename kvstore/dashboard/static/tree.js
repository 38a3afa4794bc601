// The tree of keys, the results of a search, and the deleted keys.

import {app, call, Latest, notify} from "./api.js";
import {draw, h} from "./dom.js";
import {changed, go, isBlind, moment, selection, read} from "./selection.js";
import {counted, name, number} from "./text.js";
import {button, command, dialog, failure} from "./widgets.js";

const ROWS = 100;
const REST = 20; // after a refresh, wait this many times as long as it took
const MAX_REST_MS = 30000;
const RETRY_MS = 2000;
const opened = new Set();
const closed = new Set();
let lists = new Map(); // by folder: {rows, wanted, cursor, left, revision, done}
let listedRev = 0; // the selected revision to which `lists` belongs
let shown = {moment: "", quorum: true, refreshAt: 0};
let lastCostMs = 0;
let behind = false; // whether the store has changed, and a refresh is slow or not yet due
let deleted = null; // {rows, complete, view}
let focused = null;
let asked = null; // the folder that the user has just opened, whose command is shown
const loading = new Latest();
const replay = new Latest();

// Read the next rows of a folder or search into `list`, and show them as they come.
async function fill(prefix, list, options) {
  const search = prefix === selection.prefix && selection.search;
  let revision = list.revision ?? selection.rev;
  list.done = false;
  do {
    const body = {prefix, text: selection.search, cursor: list.cursor ?? "", revision};
    const response = await read(search ? "search" : "children", body, options);
    ({revision} = response.view);
    Object.assign(list, {rows: [...list.rows, ...response.rows], cursor: response.cursor, left: response.left, revision});
    options = {...options, quiet: true};
    draw();
  } while (list.cursor && list.rows.length < list.wanted);
  list.done = true;
}

async function fillTree(into, prefix, options) {
  const list = {rows: [], wanted: lists.get(prefix)?.wanted ?? ROWS};
  into.set(prefix, list);
  await fill(prefix, list, {...options, quiet: options.quiet && asked !== prefix});
  if (asked === prefix) asked = null;
  for (const row of list.rows.filter((each) => each.count)) {
    if (list.rows.length === 1 && !closed.has(row.key)) opened.add(row.key);
    if (opened.has(row.key)) await fillTree(into, row.key, {...options, quiet: true});
  }
}

// With `keep`, the old rows stay until the new ones are complete.
export function load({quiet = false, keep = false, withDeleted = !keep} = {}) {
  loading.run(async (signal) => {
    const began = performance.now();
    const fresh = new Map();
    shown = {moment: moment(), quorum: app.cluster?.quorum, refreshAt: Infinity};
    const {rev, search} = selection;
    if (!keep) [lists, listedRev] = [fresh, rev];
    let costMs = 0; // stays 0 if the time went into waiting for a broken cluster
    let restMs = RETRY_MS;
    try {
      await fillTree(fresh, selection.prefix, {quiet, signal});
      [lists, listedRev] = [fresh, rev];
      behind = false;
      if (!selection.view.stale) costMs = performance.now() - began;
      // One slow read may have waited for a member, so only two in a row show that reading is costly.
      restMs = REST * Math.min(costMs, lastCostMs);
      if (!search) restMs = Math.min(restMs, MAX_REST_MS); // a search reads every key
    } catch (error) {
      if (!signal.aborted && (error.body?.view || listedRev !== rev)) lists = new Map(); // the old rows belong to another revision
      throw error;
    } finally {
      if (!signal.aborted) [shown.refreshAt, lastCostMs] = [performance.now() + restMs, costMs];
    }
  });
  if (deleted && withDeleted) findDeleted(true, {keep});
}

export const isReadable = () => !isBlind(loading);

const isPast = (revision) => !selection.rev && revision < selection.view?.newest;

export function tick() {
  const {revision, quorum} = app.cluster;
  if (selection.view && quorum) selection.view.newest = Math.max(selection.view.newest, revision);
  const due = !loading.busy && (quorum !== shown.quorum || performance.now() > shown.refreshAt);
  if (!due) behind = isPast(lists.get(selection.prefix)?.revision);
  if (due && (moment() !== shown.moment || loading.error)) load({quiet: true, keep: true});
  // A replay is too costly to repeat after each write, but a compaction makes its rows useless.
  if (deleted?.view?.oldest < selection.view?.oldest && !replay.busy) findDeleted(true, {keep: false});
}

export function leave() {
  loading.abort();
  replay.abort();
  deleted = null;
}

// Open the folders of a key. Return whether one of them has yet to be read.
export function reveal(key) {
  const folders = [...key.matchAll(/\//g)].map(({index}) => key.slice(0, index + 1));
  for (const folder of folders) opened.add(folder);
  return !selection.search && folders.some((folder) => folder.length > selection.prefix.length && !lists.has(folder));
}

export const focus = () => document.querySelector("[role=treeitem]")?.focus();

// Add to the tree. If that would abort other work, load everything again instead.
function extend(task) {
  if (loading.busy) load({quiet: true, keep: true});
  else loading.run(task);
}

function toggle(folder) {
  if (opened.delete(folder)) {
    closed.add(folder);
    return draw();
  }
  opened.add(folder);
  asked = folder;
  extend((signal) => fillTree(lists, folder, {quiet: true, signal}));
}

function more(prefix) {
  const list = lists.get(prefix);
  list.wanted = list.rows.length + ROWS;
  extend((signal) => fill(prefix, list, {quiet: true, signal}).catch((error) => {
    if (error.status !== 410 || selection.rev) throw error;
    load({quiet: true, keep: true}); // the revision of the first rows was compacted
  }));
}

async function askToDelete(prefix) {
  const count = () => call("count", {prefix}, {quiet: true});
  let found = await count().catch((error) => notify(error.message, "bad"));
  if (!found) return;
  dialog({
    title: () => `Delete ${counted(found.count, "key")}?`,
    body: () => [h("p", "All keys that start with ", name(prefix), " will be deleted. Their history stays until it is compacted."), command(found.command)],
    action: () => `Delete ${counted(found.count, "key")}`,
    danger: true,
    confirm: async () => {
      const response = await call("delete-prefix", {prefix, counted_at: found.revision, restores: found.restores}).catch(async (error) => {
        if (error.status === 409) found = await count();
        throw error;
      });
      notify(`Deleted ${counted(response.deleted, "key")}.`);
      changed();
    },
  });
}

function itemsOf(prefix, level) {
  const list = lists.get(prefix);
  const start = selection.search ? 0 : prefix.length;
  const items = (list?.rows ?? []).flatMap((row) => {
    const id = `${row.count ? "folder" : "key"} ${row.key}`;
    const item = {...row, id, level, label: row.key.slice(start), open: Boolean(row.count) && opened.has(row.key)};
    return item.open ? [item, ...itemsOf(row.key, level + 1)] : [item];
  });
  return list?.cursor ? [...items, {id: `more ${prefix}`, level, more: prefix}] : items;
}

function activate(item) {
  if (item.more !== undefined) more(item.more);
  else if (item.count) toggle(item.key);
  else go({key: item.key});
}

function onKey(event, item, items) {
  const index = items.indexOf(item);
  const parent = items.findLastIndex((each, i) => i < index && each.level < item.level);
  const moves = {ArrowDown: index + 1, ArrowUp: index - 1, Home: 0, End: items.length - 1, ArrowLeft: parent, ArrowRight: index + item.open};
  const toggles = item.count && event.key === (item.open ? "ArrowLeft" : "ArrowRight");
  if (event.target !== event.currentTarget) return;
  if (toggles || event.key === "Enter" || event.key === " ") activate(item);
  else if (event.key === "Delete" && item.count && writable()) askToDelete(item.key);
  else if (event.key in moves) event.currentTarget.parentNode.children[moves[event.key]]?.focus();
  else return;
  event.preventDefault();
}

const writable = () => app.session.write && !selection.rev;

function itemView(item, items, tabStop) {
  const remove = (event) => {
    event.stopPropagation();
    askToDelete(item.key);
  };
  const label = item.label ? name(item.label) : h("i.dim", "(the prefix itself)");
  return h("li", {
    key: item.id,
    role: "treeitem",
    tabindex: item.id === tabStop ? 0 : -1,
    "aria-level": item.level,
    "aria-expanded": item.count ? String(item.open) : undefined,
    "aria-selected": String(item.id === `key ${selection.key}`),
    created: (element) => element.style.setProperty("--level", Math.min(item.level, 12)),
    onclick: () => activate(item),
    onkeydown: (event) => onKey(event, item, items),
    onfocus: () => ((focused = item.id), draw()),
  },
  item.more !== undefined ? h("span.more", loading.busy ? "Loading…" : "Show more") : label,
  item.leased && h("span.badge", "lease"),
  item.count && writable() && button("Delete", remove, {class: "danger small", tabindex: item.id === tabStop ? 0 : -1, "aria-label": "Delete this folder"}),
  item.count && h("span.count", number(item.count)));
}

function findDeleted(quiet, {keep}) {
  if (!deleted || !keep || deleted.rev !== selection.rev) deleted = {rows: [], complete: true};
  replay.run(async (signal) => {
    const {prefix, search, rev} = selection;
    deleted = {rev, ...(await read("deleted", {prefix, text: search, revision: rev}, {quiet, signal}))};
  });
}

const asOf = (revision, late) => h("p.label", `As of revision ${number(revision)} `,
  late && isPast(revision) && h("span.badge.warn", `behind: the store is at ${number(selection.view.newest)}`));

function deletedView() {
  const row = ({key, revision}) => h("li",
    button(name(key), () => go({key, deleted: "yes"}), {class: "plain"}), h("span.count", `at ${number(revision)}`));
  const status = replay.busy ? "Replaying the history…" : !deleted?.complete ? "These are the latest; search to find others."
    : !deleted.rows.length && !replay.error && "There are none since the last compaction.";
  return h("section.deleted", {"aria-label": "Deleted keys"},
    button(deleted ? "Refresh deleted keys" : "Show deleted keys", () => findDeleted(false, {keep: true}), {class: "small"}),
    deleted && [failure(replay.error, deleted.view), h("ul", deleted.rows.map(row)), status && h("p.dim", status),
      deleted.view && asOf(deleted.view.revision, true)]);
}

function status(items) {
  const root = lists.get(selection.prefix);
  if (loading.error) return null;
  if (selection.search && loading.busy && !root?.done) return root?.left ? `Searching; ${counted(root.left, "key")} to go…` : "Searching…";
  if (items.length) return null;
  if (!root?.revision) return "Loading…";
  return selection.search ? "No key contains that." : selection.prefix || selection.rev ? "There are no keys here." : "There are no keys yet.";
}

export function view() {
  const items = itemsOf(selection.prefix, 1);
  const tabStop = items.some((item) => item.id === focused) ? focused : items[0]?.id;
  const {revision} = lists.get(selection.prefix) ?? {};
  return h("section.card.tree", {"aria-label": "Tree"},
    failure(loading.error, items.length),
    h("ul", {role: "tree", "aria-label": "Keys"}, items.map((item) => itemView(item, items, tabStop))),
    status(items) && h("p.dim", status(items)),
    revision && h("div.row.spread", asOf(revision, behind), button("Refresh", () => load({keep: true}), {class: "small"})),
    deletedView());
}
