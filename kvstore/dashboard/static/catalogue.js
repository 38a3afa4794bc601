// Every fault of `kvstore fault`, each with a form. The server describes them, so none is named here.

import {app, call, notify} from "./api.js";
import {draw, h} from "./dom.js";
import {name} from "./text.js";
import {closeDialog, command, dialog, field} from "./widgets.js";

const DURATION = {name: "duration", label: "Duration", default: "until healed", help: "Heal the fault after this time, such as 10s."};
const PASSWORD = {name: "password", label: "Root's password", help: "Authentication is enabled, and this fault calls the cluster as root."};

function restartView(state) {
  return h("div.note",
    h("p", "Faults on links and calls need proxies, which this cluster lacks. Stop it, and start it with this command and any other flags that you use. ",
      state.ephemeral ? h("b", "The cluster is ephemeral, so stopping it deletes its keys.") : "Its keys stay."),
    command(state.start_command));
}

function menu(label, text, set, each, props) {
  const option = (value) => h("option", {value, selected: value === (text || each.default), label: !value && "Choose one"}, value);
  const values = each.default ? each.choices : ["", ...each.choices];
  return h("label.field", h("span", label),
    h("select", {onchange: (event) => set(event.target.value), required: each.required, ...props}, values.map(option)));
}

function checkboxes(label, text, set, each, props) {
  const chosen = text.split(",");
  const onchange = (event) => set([...event.currentTarget.querySelectorAll(":checked")].map((box) => box.name).join(","));
  const box = (choice) => h("label", h("input", {type: "checkbox", name: choice, checked: chosen.includes(choice)}), choice);
  return h("div.field", h("span", label),
    h("div.checkboxes", {role: "group", "aria-label": label, onchange, ...props}, each.choices.map(box)));
}

function input(texts, each, props = {}) {
  const id = `help-${each.name}`;
  const label = each.required ? `${each.label} (required)` : each.label;
  const text = texts[each.name] ?? "";
  const set = (changed) => (texts[each.name] = changed);
  const described = {"aria-describedby": id, ...props};
  const chooser = each.takes_several_choices ? checkboxes : menu;
  return h("div",
    each.choices?.length ? chooser(label, text, set, each, described)
      : field(label, text, set, {placeholder: each.default, required: each.required, list: each.takes_members && "members", ...described}),
    h("p.dim.help", {id}, each.help));
}

function openForm(form, state, injected) {
  if (form.needs_proxies && !state.links) {
    dialog({title: form.name, body: () => [h("p", form.description), restartView(state)]});
    return;
  }
  const values = {};
  const request = {name: form.name, values, confirmed: false};
  const targets = ["leader", "follower", ...app.cluster.members.map((member) => member.name)];
  const onchange = (event) => {
    request.confirmed = event.target.checked;
    draw();
  };
  const body = () => [
    h("p", form.description),
    form.on_calls && h("p.dim", state.probe?.running
      ? ["The probe is running, and its writes under ", name(state.prefix), " can be hit like your program's calls. The dashboard's other calls are exempt."]
      : "The dashboard's own calls are exempt. To see the effect, run your program or start the probe."),
    h("div.inputs",
      form.fields.map((each) => input(values, each)),
      !form.instant && input(request, DURATION),
      form.as_root && state.takes_password && input(request, {...PASSWORD, required: state.needs_password}, {type: "password"})),
    h("datalist", {id: "members"}, targets.map((target) => h("option", {value: target}))),
    Boolean(form.discards) && h("label.note.bad",
      h("input", {type: "checkbox", required: true, checked: request.confirmed, onchange}), ` Discard ${form.discards}. Healing does not undo this.`),
  ];
  const confirm = async () => {
    notify((await call("fault", request)).output);
    closeDialog(); // nothing behind an open dialog can take the focus
    injected();
  };
  dialog({title: form.name, body, action: "Inject", confirm, danger: Boolean(form.discards)});
}

export function catalogueView(forms, state, injected) {
  const offer = (form) => h("li", h("button", {type: "button", "aria-label": form.name, onclick: () => openForm(form, state, injected)},
    h("span.row", h("b", form.name),
      Boolean(form.discards) && h("span.badge.bad", "discards data"),
      form.needs_proxies && !state.links && h("span.badge", "needs --faults")),
    h("span.dim", form.summary)));
  const group = (title, members) => [h("h2", title), h("ul.catalogue", members.map(offer))];
  return h("section.card.stack", {"aria-label": "All faults"},
    !state.links && restartView(state),
    group("Faults on clients' calls", forms.filter((form) => form.on_calls)),
    group("Faults on members, links and data", forms.filter((form) => !form.on_calls)));
}
