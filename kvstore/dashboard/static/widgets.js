// Parts that several pages use.

import {app, call, notify} from "./api.js";
import {draw, h} from "./dom.js";
import {address} from "./route.js";
import {bestFormat, formatted, name, visible} from "./text.js";

const COMMAND_SHOWN = 2000;

// The attribute `disabled` would drop the keyboard's focus from a button that has just been pressed.
export const button = (label, onclick, {disabled = false, ...props} = {}) =>
  h("button", {type: "button", onclick: disabled ? null : onclick, "aria-disabled": disabled && "true", ...props}, label);
export const alert = (error) => error && h("p.note.bad", {role: "alert"}, visible(error.message ?? error));
// The error of a refresh. It must say so if what was read earlier stays on the screen.
export const failure = (error, showsOld) => alert(error && showsOld ? `${error.message} What is shown here was read earlier, and may be outdated.` : error);
export const keyLink = (key, parameters = {}) => h("a", {href: address("keys", {key, ...parameters})}, name(key));

export function field(label, value, set, props = {}) {
  const oninput = (event) => set(event.target.value);
  const plain = {spellcheck: "false", autocomplete: "off", autocapitalize: "off"};
  return h("label.field", h("span", label), h("input", {value, oninput, ...plain, ...props}));
}

export function choice(label, options, chosen, choose, disabled = []) {
  const each = (option) => button(option, () => choose(option), {
    "aria-pressed": String(option === chosen),
    disabled: disabled.includes(option),
  });
  return h("div.choice", {role: "group", "aria-label": label}, options.map(each));
}

export function debounced(action, ms = 200) {
  let timer;
  return (...values) => {
    clearTimeout(timer);
    timer = setTimeout(action, ms, ...values);
  };
}

export function tile(label, value, ...more) {
  return h("div.card.tile", {role: "group", "aria-label": label}, h("span.label", label), h("b", value), more);
}

// A command for a shell. It is copied together with the line that selects the cluster.
export function command(text) {
  const ownEndpoint = text.startsWith("ETCDCTL_ENDPOINTS=") && app.session.exports.split("ETCDCTL_").length === 2;
  const exports = ownEndpoint || /^kvstore (fault|local) /.test(text) ? "" : app.session.exports;
  const copy = () => navigator.clipboard.writeText([exports, text].filter(Boolean).join("\n")).then(
    () => notify("Copied."),
    () => notify("The browser refused to copy. Select the command instead.", "bad"),
  );
  const shown = text.length > COMMAND_SHOWN ? `${text.slice(0, COMMAND_SHOWN)}… (Copy takes all of it)` : text;
  return h("div.command",
    h("pre", {tabindex: 0}, exports && h("span.exports", {title: exports}, exports), h("code", shown)),
    button("Copy", copy, {"aria-label": "Copy the command"}));
}

// Compare two values (null: the key is missing) in the format that suits both.
export async function compare(old, now, signal) {
  const formats = [old, now].filter((value) => value !== null).map(bestFormat);
  const format = ["Hex", "Text", "JSON"].find((each) => formats.includes(each));
  let texts = [old, now].map((value) => formatted(value ?? "", format));
  if (texts[0] === texts[1]) texts = [old ?? "", now ?? ""]; // they may differ in spacing
  return call("diff", {old: texts[0], new: texts[1]}, {signal});
}

export function diffView({lines, complete}) {
  const tags = {"+": "ins", "-": "del", "~": "mark", " ": "span", note: "i"};
  const row = ([mark, line]) => h(tags[mark], mark === "note" ? "" : `${mark} `, visible(line));
  const changed = lines.some(([mark]) => "+-~".includes(mark));
  return h("pre.diff", {tabindex: 0, "aria-label": "Difference"},
    changed ? lines.map(row) : h("i", "No line differs."), !complete && h("i", "The rest is too long to show."));
}

let open = null;

const latest = (text) => (typeof text === "function" ? text() : text);

export const closeDialog = () => document.querySelector("dialog")?.close();

// Show a dialog. `body` returns its content; `title` and `action` may be functions, too.
// If `confirm` throws, the dialog stays and says why. While `hasInput()`, Esc asks before it closes.
export function dialog({title, body, action, confirm, danger = false, hasInput = () => false}) {
  open = {title, body, action, confirm, danger, hasInput, asks: false, error: null, busy: false, key: Symbol()};
  draw();
}

export function dialogView() {
  const shown = open;
  if (!shown) return null;
  const close = (event) => event.target.closest("dialog").close();
  const onsubmit = async (event) => {
    event.preventDefault();
    if (shown.busy) return;
    shown.busy = true;
    draw();
    try {
      await shown.confirm();
      close(event);
    } catch (error) {
      shown.error = error;
    }
    shown.busy = false;
    draw();
  };
  const onclose = () => {
    if (open === shown) open = null;
    draw();
  };
  const ask = (asks) => {
    shown.asks = asks;
    draw();
  };
  // Browsers let a page refuse only the first `cancel` event, so the key itself is intercepted.
  const onkeydown = (event) => {
    if (event.key !== "Escape" || !shown.hasInput()) return;
    event.preventDefault();
    ask(!shown.asks);
  };
  return h("dialog", {key: shown.key, created: (element) => element.showModal(), onclose, onkeydown, "aria-labelledby": "question"},
    h("form", {onsubmit},
      h("h2", {id: "question"}, latest(shown.title)), h("div.stack", shown.body()), alert(shown.error),
      shown.asks && h("p.note.warn.row.spread", {role: "alert"}, "Discard what you have typed?", button("Discard", close, {class: "danger"})),
      h("div.row.end",
        button(shown.asks ? "Keep it" : shown.action ? "Cancel" : "Close", shown.asks ? () => ask(false) : close, {autofocus: shown.danger}),
        shown.action && h("button", {type: "submit", class: shown.danger ? "danger solid" : "solid", "aria-disabled": shown.busy && "true"}, latest(shown.action)))));
}
