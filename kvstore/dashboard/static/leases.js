// The page of leases, and of the locks and elections that they take part in.

import {app, call, Latest, notify} from "./api.js";
import {draw, h} from "./dom.js";
import {address} from "./route.js";
import {counted, duration, name, number, visible} from "./text.js";
import {alert, button, command, debounced, dialog, field, keyLink} from "./widgets.js";

export const title = "Leases";
const loading = new Latest();
let page = null;
let text = "";
let offset = 0;

function load(quiet) {
  loading.run(async (signal) => {
    page = await call("leases", {text, offset}, {quiet, signal});
    ({offset} = page);
  });
}

export function enter(parameters) {
  [page, text, offset] = [null, parameters.id ?? "", 0];
  load(false);
}

export const leave = () => loading.abort();
export const tick = () => loading.busy || load(true);
const filter = debounced(() => load(true));

function askToRevoke(lease) {
  const keys = lease.count === null ? "its keys" : counted(lease.count, "key");
  dialog({
    title: `Revoke this lease and delete ${keys}?`,
    body: () => [h("p", "The owner of ", name(lease.id), " will lose it, with any locks that it holds."), command(lease.revoke_command)],
    action: "Revoke",
    danger: true,
    confirm: async () => {
      await call("revoke", {id: lease.id});
      notify("Revoked.");
      load(true);
    },
  });
}

function countdown(lease) {
  if (lease?.ttl == null) return h("span.dim", page.stale ? "unknown" : "");
  const left = `${duration(lease.ttl)} of ${duration(lease.granted)}`;
  return h("span.countdown", h("progress", {max: lease.granted, value: lease.ttl, "aria-label": "Time left"}), left);
}

function lockView(lock) {
  const entry = ({key, lease, value}, index) => h("li",
    h("span.badge", {class: index ? "" : "lead"}, index ? "waits" : "holds"),
    lease ? h("a.name", {href: address("leases", {id: lease})}, lease) : h("span", name(key), " has no lease"),
    h("span.preview", visible(value)),
    countdown(page.leases.find(({id}) => id === lease)));
  return h("li.card", {key: lock.name},
    h("h3", h("a", {href: address("keys", {prefix: `${lock.name}/`})}, name(lock.name))),
    h("ol.queue", lock.queue.map(entry)),
    lock.more > 0 && h("p.dim", `and ${number(lock.more)} more`));
}

function leaseView(lease) {
  const keys = lease.keys ?? [];
  return h("tr", {key: lease.id},
    h("th.name", {scope: "row"}, lease.id),
    h("td", countdown(lease)),
    h("td.keys", keys.map((key) => keyLink(key)),
      lease.count > keys.length && h("span.dim", `and ${number(lease.count - keys.length)} more`),
      lease.count === 0 && h("span.dim", "no keys"),
      lease.count === null && h("span.dim", "this user may not read them")),
    h("td.n", app.session.write && !page.stale && button("Revoke", () => askToRevoke(lease), {class: "danger small", "aria-label": `Revoke ${lease.id}`})));
}

function pager() {
  const turn = (step) => () => {
    offset += step * page.page;
    load(true);
  };
  return h("div.row",
    h("span.dim", `${number(page.offset + 1)} to ${number(Math.min(page.offset + page.page, page.total))}`),
    button("Previous", turn(-1), {disabled: !page.offset, class: "small"}),
    button("Next", turn(1), {disabled: page.offset + page.page >= page.total, class: "small"}));
}

export function view() {
  const paged = page?.total > page?.page;
  const type = (typed) => {
    [text, offset] = [typed, 0];
    filter();
    draw();
  };
  return [
    h("h1.unseen", "Leases and locks"),
    h("div.row.controls", field("Lease id", text, type, {type: "search", placeholder: "all leases"})),
    alert(loading.error),
    page && [
      h("h2", paged || text ? "Locks and elections of the leases below" : "Locks and elections"),
      page.locks.length ? h("ul.locks", {"aria-label": "Locks"}, page.locks.map(lockView))
        : h("p.card.dim", page.stale ? "Unknown until a member serves." : "None is held. Try: kvstore lock NAME"),
      h("div.row.spread", h("h2", counted(page.total, "lease"), " ", page.stale && h("span.badge.warn", "may be stale")), paged && pager()),
      page.total > 0 && h("div.card", h("table.stacked", {"aria-label": "Leases"},
        h("thead", h("tr", ["Lease", "Time left", "Keys"].map((label) => h("th", label)), h("td"))),
        h("tbody", page.leases.map(leaseView)))),
    ],
  ];
}
