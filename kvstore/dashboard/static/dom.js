// Pages describe their content with h(); draw() updates the document in place, which keeps focus,
// selection and scrolling. Strings only ever become text nodes or attribute values. Those that
// people read get escapes here, so that no page can show a hidden character by mistake.

import {printable} from "./escapes.js";

const SVG = "http://www.w3.org/2000/svg";
const LIVE = new Set(["value", "checked"]); // the user changes these, so compare with the element
const SHOWN = new Set(["title", "aria-label", "placeholder"]);

const shown = (text) => printable(String(text), {block: true});

// h("p.dim.small", {title: "…"}, "text", child, [children]). The properties are optional.
// `key` identifies an element among its siblings, and `created` is called with a new one.
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const first = children[0];
  const props = first?.constructor === Object && !("tag" in first) ? {...children.shift()} : {};
  props.class = [...classes, props.class].filter(Boolean).join(" ") || undefined;
  return {tag, props, children: children.flat(Infinity)};
}

function update(element, {props, children}) {
  const old = element.props ?? {};
  for (const name of Object.keys({...old, ...props})) {
    const value = props[name];
    if (name === "key" || name === "created" || LIVE.has(name)) continue;
    // A handler that returned false would cancel the event, such as typing a letter.
    if (name.startsWith("on")) element[name] = value && ((event) => void value(event));
    else if (value === old[name]) continue;
    else if (value === undefined || value === false) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? "" : SHOWN.has(name) ? shown(value) : value);
  }
  for (const name of LIVE) {
    if (name in props && String(element[name]) !== String(props[name])) element[name] = props[name];
  }
  element.props = props;
  updateChildren(element, children);
}

function updateChildren(parent, children) {
  const wanted = new Set(children.map((child) => child?.props?.key));
  const keyed = new Map();
  for (const node of [...parent.childNodes]) {
    const key = node.props?.key;
    if (key !== undefined) wanted.has(key) ? keyed.set(key, node) : node.remove();
  }
  let next = parent.firstChild;
  for (const child of children) {
    const key = child?.props?.key;
    const reusable = key === undefined && next?.props?.key === undefined;
    let node = reusable ? next : keyed.get(key);
    keyed.delete(key);
    const fresh = !node || node.localName !== child?.tag;
    if (fresh) {
      if (node && node === next) next = next.nextSibling;
      node?.remove();
      node = create(child?.tag, parent);
    }
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
    if (child?.tag) {
      update(node, child);
      if (fresh) child.props.created?.(node);
    } else {
      const text = child === false ? "" : shown(child ?? ""); // an absent child keeps its position
      if (node.data !== text) node.data = text;
    }
  }
  while (next) {
    const surplus = next;
    next = next.nextSibling;
    surplus.remove();
  }
}

function create(tag, parent) {
  if (!tag) return document.createTextNode("");
  const graphic = tag === "svg" || parent.namespaceURI === SVG;
  return graphic ? document.createElementNS(SVG, tag) : document.createElement(tag);
}

let focusPath = []; // the page's focused element and its ancestors. A dialog returns the focus to it.

function trackFocus(event) {
  if (event.target.closest?.("dialog")) return;
  focusPath = event.type === "focusin" ? event.composedPath() : [];
}

// If the focused element is gone, keep the keyboard in its section rather than at the page's top.
function rescueFocus() {
  if (document.activeElement !== document.body || focusPath[0]?.isConnected) return;
  const section = focusPath.find((element) => element.isConnected && element.matches?.("section, main"));
  section?.setAttribute("tabindex", -1);
  section?.focus({preventScroll: true});
}

let view = () => [];
let due = false;

export function mount(content) {
  view = content;
  for (const type of ["focusin", "pointerdown"]) addEventListener(type, trackFocus);
  document.body.replaceChildren();
  draw();
}

// Update the document once the running script has ended.
export function draw() {
  if (due) return;
  due = true;
  queueMicrotask(() => {
    due = false;
    updateChildren(document.body, view().flat(Infinity));
    rescueFocus();
  });
}
