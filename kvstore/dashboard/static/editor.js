// Drafts of values. A draft is saved only over the version that the user has seen, and it survives
// a conflict, an error and a look at other keys.

import {call, notify, showCommand} from "./api.js";
import {draw, h} from "./dom.js";
import {changed, selection} from "./selection.js";
import {fromHex, isBinary, isJson, number, toHex} from "./text.js";
import {alert, button, choice, compare, debounced, dialog, diffView, field} from "./widgets.js";

const NO_ANSWER = [0, 504]; // the statuses of a write that may have been applied
const drafts = new Map();

addEventListener("beforeunload", (event) => {
  if ([...drafts.values()].some((draft) => draft.touched)) event.preventDefault();
});

// A text area turns every line end into \n. That can be undone only if all were \r\n.
const endsWithCrlf = (value) => value.includes("\r\n") && !/\r(?!\n)|(?<!\r)\n/.test(value);
const fitsText = (value) => !isBinary(value) && (!value.includes("\r") || endsWithCrlf(value));

function content(value, format) {
  if (format === "Hex" || !fitsText(value)) return {format: "Hex", text: toHex(value)};
  return {format: "Text", text: value.replaceAll("\r\n", "\n"), crlf: endsWithCrlf(value)};
}

function valueOf({format, text, crlf}) {
  return format === "Hex" ? fromHex(text) : crlf ? text.replaceAll("\n", "\r\n") : text;
}

// A restore reuses revisions, so a revision alone does not identify a version.
const versionOf = (entry) => ({revision: entry?.mod_revision ?? 0, value: entry?.value});

export const hasDraft = (key) => drafts.has(key);

export function begin(entry, format) {
  if (!drafts.has(entry.key)) drafts.set(entry.key, {...content(entry.value, format), base: versionOf(entry), unconfirmed: [], wasJson: isJson(entry.value)});
  showSave(entry.key);
  draw();
}

// Show the command that would save a draft.
const showSave = debounced(async (key) => {
  const draft = drafts.get(key);
  try {
    const {command} = await call("put-command", {key, value: valueOf(draft), expected: draft.base.revision}, {quiet: true});
    if (drafts.get(key) === draft && selection.key === key) showCommand(command);
  } catch {
    // The draft is gone, or is not valid hex yet. Saving it will say so.
  }
});

function switchFormat(draft, format) {
  if (draft.saving) return;
  try {
    const next = content(valueOf(draft), format);
    Object.assign(draft, next, {error: next.format !== format && "These bytes can be edited only as hex."});
  } catch (error) {
    draft.error = error;
  }
  draw();
}

// Show the user another writer's version (null: deleted), if the draft is not based on it.
export async function noticeChange(key, entry) {
  const draft = drafts.get(key);
  if (!draft || draft.saving) return;
  const now = versionOf(entry);
  const known = draft.conflict ?? draft.base;
  if (now.revision === known.revision && now.value === known.value) return;
  if (draft.unconfirmed.some(({value}) => value === entry?.value)) return noticeOwnSave(key, draft, entry);
  // Offer to overwrite a version only together with its diff, so the user has seen what is replaced.
  const diff = await compare(draft.base.value, entry?.value ?? null).catch(() => null);
  if (diff) draft.conflict = {...now, diff};
  draw();
}

// A save without an answer was applied after all. Further typing continues from that version.
function noticeOwnSave(key, draft, {value, mod_revision: revision}) {
  const sent = draft.unconfirmed.findLast((each) => each.value === value);
  if (sent.text === draft.text) drafts.delete(key);
  else Object.assign(draft, {base: {revision, value}, unconfirmed: [], conflict: null, error: null});
  notify(`The key has the value that you saved, at revision ${number(revision)}.`);
}

const breaksJson = (draft) => draft.wasJson && draft.format === "Text" && !isJson(draft.text);

function save(key, draft, over) {
  if (!breaksJson(draft)) return write(key, draft, over);
  return dialog({
    title: "Save a value that is no longer valid JSON?",
    body: () => h("p", "Programs that read this key may fail."),
    action: "Save anyway",
    danger: true,
    confirm: () => write(key, draft, over),
  });
}

async function write(key, draft, over) {
  if (draft.saving) return;
  Object.assign(draft, {saving: true, error: null});
  draw();
  try {
    const {revision} = await call("put", {key, value: valueOf(draft), expected: over.revision, seen: over.value});
    drafts.delete(key);
    notify(`Saved at revision ${number(revision)}.`);
    changed();
  } catch (error) {
    Object.assign(draft, {saving: false, error});
    if (NO_ANSWER.includes(error.status)) {
      draft.unconfirmed.push({value: valueOf(draft), text: draft.text});
      if (!selection.rev) changed(); // changes during the save went unnoticed
    }
    if (error.status === 409) await noticeChange(key, error.body.entry);
  }
  draw();
}

function input(draft, submit, focus) {
  const oninput = (event) => {
    Object.assign(draft, {text: event.target.value, touched: true});
    draw();
  };
  const onkeydown = (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && submit(event);
  return [
    h("div.row", choice("Format", ["Text", "Hex"], draft.format, (format) => switchFormat(draft, format)),
      breaksJson(draft) && h("span.badge.warn", "no longer valid JSON")),
    h("textarea", {value: draft.text, oninput, onkeydown, rows: 9, readonly: Boolean(draft.saving), spellcheck: "false", "aria-label": "New value", created: (element) => focus && element.focus()}),
    alert(draft.error),
  ];
}

export function view(key) {
  const draft = drafts.get(key);
  if (!draft) return null;
  const {conflict} = draft;
  const submit = () => save(key, draft, draft.base);
  const cancel = () => {
    drafts.delete(key);
    draw();
  };
  return h("div.stack", {key: "editor", oninput: () => showSave(key)},
    input(draft, submit, true),
    h("div.row",
      button(draft.saving ? "Saving…" : "Save", submit, {class: "solid", disabled: draft.saving}),
      button("Cancel", cancel, {disabled: draft.saving})),
    conflict && h("div.note.warn.stack", {role: "alert", created: (element) => element.scrollIntoView({block: "nearest"})},
      h("p", conflict.revision ? `Someone else changed this key at revision ${number(conflict.revision)}, while you were editing:` : "Someone else deleted this key while you were editing."),
      conflict.revision > 0 && diffView(conflict.diff),
      button(conflict.revision ? `Replace revision ${number(conflict.revision)} with my draft` : "Create it again with my draft",
        () => save(key, draft, conflict), {key: conflict.revision, class: "danger"})));
}

export function askForNewKey(prefix) {
  const draft = {key: prefix, format: "Text", text: ""};
  dialog({
    title: "New key",
    body: () => [
      field("Key", draft.key, (key) => (draft.key = key), {autofocus: true}),
      input(draft, (event) => event.target.form.requestSubmit(), false),
    ],
    action: "Create",
    hasInput: () => draft.text !== "",
    confirm: async () => {
      await call("put", {key: draft.key, value: valueOf(draft), expected: 0}).catch((error) => {
        throw error.status === 409 ? new Error("This key exists already, so nothing was written.") : error;
      });
      notify("Created.");
      changed(draft.key);
    },
  });
}
