// One key: its value in several formats, and what can be done with it.

import {app, call, Latest, notify} from "./api.js";
import {draw, h} from "./dom.js";
import * as editor from "./editor.js";
import {changed, go, isBlind, moment, selection, read} from "./selection.js";
import {address} from "./route.js";
import {bestFormat, formatted, isJson, name, number, size, visible} from "./text.js";
import * as versions from "./versions.js";
import {button, choice, command, dialog, failure} from "./widgets.js";

const SHOWN = 20000; // characters of a value, until the user asks for all
const loading = new Latest();
let shown = null; // {key, rev, entry, current_revision, view}
let display = null; // {format, all, nodes}: formatting a large value is too slow for every draw
let seen = "";

export function load({quiet = false, replay = false} = {}) {
  const {key, rev} = selection;
  if (shown?.key !== key) [shown, display, loading.error, selection.secrets] = [null, null, null, false];
  if (!key) return loading.abort();
  seen = moment();
  loading.run(async (signal) => {
    const before = shown;
    const response = await read("key", {key, revision: rev, secrets: selection.secrets}, {quiet, signal}).catch((error) => {
      if (!quiet && !signal.aborted) app.command = "";
      if (!signal.aborted && (error.body?.view || shown?.rev !== rev)) shown = null; // the old value is not the one at this revision
      throw error;
    });
    shown = {key, rev, ...response};
    if (!before || before.entry?.value !== shown.entry?.value || before.entry?.object?.yaml !== shown.entry?.object?.yaml) format(display?.format);
    if (!before || replay) versions.load(key, {replay});
    else versions.follow(shown);
    if (!rev && !shown.view.stale) editor.noticeChange(key, shown.entry);
  });
}

export function forget() {
  loading.abort();
  shown = null;
}

export const isReadable = () => Boolean(selection.key) && !isBlind(loading);

export function tick() {
  if (selection.key && !loading.busy && (seen !== moment() || loading.error || versions.isBehind())) load({quiet: true});
}

function format(wanted, all = false) {
  if (!shown.entry) return (display = null);
  const {value, object} = shown.entry;
  const json = isJson(value);
  const fits = wanted && (wanted !== "JSON" || json) && (wanted !== "YAML" || object);
  // A Secret stays hidden unless the user has chosen a raw format for it.
  const chosen = fits && (!object || display?.object) ? wanted : object ? "YAML" : bestFormat(value);
  const limit = all ? Infinity : SHOWN;
  const text = chosen === "YAML" ? object.yaml : formatted(chosen === "Hex" ? value.slice(0, limit) : value, chosen);
  display = {format: chosen, json, object: Boolean(object), cut: text.length > limit, nodes: visible(text.slice(0, limit), {block: true})};
  draw();
}

async function askToDelete({key, mod_revision: expected, value}) {
  const same = await call("delete-command", {key, expected}, {quiet: true}).catch((error) => notify(error.message, "bad"));
  if (!same) return;
  dialog({
    title: "Delete 1 key?",
    body: () => [h("p", name(key), " will be deleted. You can restore it until its history is compacted."), command(same.command)],
    action: "Delete 1 key",
    danger: true,
    confirm: async () => {
      await call("delete", {key, expected, seen: value});
      notify("Deleted 1 key.");
      changed();
    },
  });
}

function facts(entry) {
  return h("p.facts",
    h("span", `version ${number(entry.version)}`), h("span", `changed at ${number(entry.mod_revision)}`),
    h("span", `created at ${number(entry.create_revision)}`), h("span", size(entry.size)),
    entry.lease && h("span", "lease ", h("a", {href: address("leases", {id: entry.lease})}, entry.lease)));
}

function showSecrets(secrets) {
  selection.secrets = secrets;
  load();
  versions.compareAgain();
}

function valueView(entry) {
  const decoded = display.format === "YAML";
  const old = entry.mod_revision !== shown.current_revision;
  const edit = () => {
    editor.begin(entry, display.format);
    if (selection.rev) go({rev: 0});
  };
  const actions = old ? button("Restore this version", () => versions.askToRestore(entry.key, shown.view.revision))
    : [button("Edit", edit, decoded ? {disabled: true, title: "YAML is read-only. Choose a raw format to edit."} : {}), button("Delete", () => askToDelete(entry), {class: "danger"})];
  return h("div.stack",
    h("div.row.spread",
      choice("Format", [...(entry.object ? ["YAML"] : []), "Text", "JSON", "Hex"], display.format, format, display.json ? [] : ["JSON"]),
      app.session.write && h("div.row", actions)),
    h("pre.value", {tabindex: 0, "aria-label": "Value", class: display.format.toLowerCase()}, entry.value ? display.nodes : h("i.dim", "empty")),
    decoded && entry.object.hidden && button("Show the Secret's data", () => showSecrets(true), {class: "small"}),
    selection.secrets && button("Hide the Secret's data", () => showSecrets(false), {class: "small"}),
    display.cut && button("Show all", () => format(display.format, true), {class: "small"}));
}

export function view() {
  if (!selection.key) return h("section.card.entry.centred", h("p.dim", "Choose a key to see its value and history."));
  const {entry, rev, view: at} = shown ?? {};
  const missing = rev ? `This key did not exist at revision ${number(at?.revision)}.` : "This key does not exist now.";
  const created = (element) => innerWidth < 800 && element.scrollIntoView({block: "nearest"});
  return h("section.card.entry", {key: selection.key, "aria-label": "Key"},
    h("div.row.spread", {created},
      h("h2", name(selection.key, 4000)),
      h("div.row",
        at?.stale && h("span.badge.warn", "may be stale"),
        rev > 0 && h("span.badge.lead", `at revision ${number(rev)}`),
        button("×", () => go({key: ""}), {class: "round", "aria-label": "Close the key"}))),
    failure(loading.error, shown),
    entry && facts(entry),
    rev > 0 && editor.hasDraft(selection.key) && h("p.note.row.spread", "You have an unsaved edit of this key.", button("Return to it", () => go({rev: 0}), {class: "small"})),
    shown && ((!rev && editor.view(selection.key)) || (entry ? valueView(entry) : h("p.note", missing))),
    shown && versions.view(() => showSecrets(true)));
}
