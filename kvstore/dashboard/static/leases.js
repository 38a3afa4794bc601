// The page of leases, and of the locks and elections that they take part in.

import {app, call, Latest, notify} from "./api.js";
import {draw, h} from "./dom.js";
import {address} from "./route.js";
import {counted, duration, name, number, visible} from "./text.js";
import {button, command, debounced, dialog, failure, field, keyLink} from "./widgets.js";

export const title = "Leases";
const MORE_KEYS = 100;
const loading = new Latest();
let page = null;
let text = "";
let offset = 0;
let opened = {}; // {opened, keys}: the lease of which more keys are listed, and how many

function load(quiet) {
  const asked = {text, offset};
  loading.run(async (signal) => {
    const response = await call("leases", {...asked, ...opened}, {quiet, signal}).catch((error) => {
      if (!signal.aborted && (page?.text !== text || page.offset !== offset)) page = null; // those are other leases
      throw error;
    });
    page = {...response, text: asked.text};
    if (text === asked.text) ({offset} = page);
  });
}

export function enter(parameters) {
  [page, text, offset, opened] = [null, parameters.id ?? "", 0, {}];
  load(false);
}

export const leave = () => loading.abort();
export const tick = () => loading.busy || load(true);
const filter = debounced(() => load(true));

async function askToRevoke(lease) {
  let found = await call("count-leased", {id: lease.id}).catch((error) => notify(error.message, "bad"));
  if (!found) return;
  dialog({
    title: () => `Revoke this lease and delete ${found.count === null ? "its keys" : counted(found.count, "key")}?`,
    body: () => [h("p", "The owner of ", name(lease.id), " will lose it, with any locks that it holds."), command(lease.revoke_command)],
    action: "Revoke",
    danger: true,
    confirm: async () => {
      await call("revoke", {id: lease.id, digest: found.digest}).catch((error) => {
        if (error.status === 409) found = error.body;
        throw error;
      });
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
    h("span.badge", {class: index ? "" : "lead"}, index ? "newer" : "oldest"),
    lease ? h("a.name", {href: address("leases", {id: lease})}, lease) : h("span", name(key), " has no lease"),
    h("span.preview", visible(value)),
    countdown(page.leases.find(({id}) => id === lease)));
  const href = address("keys", {prefix: `${lock.name}/`});
  return h("li.card", {key: lock.name},
    h("h3", h("a", {href}, name(lock.name))),
    h("ol.queue", lock.queue.map(entry)),
    lock.more > 0 && h("a", {href}, `and ${number(lock.more)} more`));
}

function locksView() {
  if (page.stale) return h("p.card.dim", "Unknown until a member serves.");
  const {locks, unlisted_locks: unlisted, unsearched} = page;
  const isWhole = !page.text && !unsearched && !unlisted;
  return [
    h("p.dim", "These keys are named NAME/LEASE. If programs use a name as a lock or an election, the oldest key holds it, and the others wait."),
    locks.length > 0 && h("ul.locks", {"aria-label": "Locks"}, locks.map(lockView)),
    !locks.length && !unlisted && h("p.card.dim", isWhole ? "There are none. Try: kvstore lock NAME" : "The leases below show none."),
    unlisted > 0 && h("p.note", `Not listed: ${counted(unlisted, "more name")}. The table below has their keys.`),
    unsearched > 0 && h("p.note", `Not searched: ${counted(unsearched, "lease")} on other pages, or with keys that this user may not read.`),
  ];
}

function leaseView(lease) {
  const {keys} = lease;
  const more = () => {
    opened = {opened: lease.id, keys: keys.length + MORE_KEYS};
    load(true);
  };
  return h("tr", {key: lease.id},
    h("th.name", {scope: "row"}, lease.id),
    h("td", countdown(lease)),
    h("td.keys", keys.map((key) => keyLink(key)),
      lease.count > keys.length && button(`and ${number(lease.count - keys.length)} more`, more, {key: "more", class: "small"}),
      lease.keys_age_s != null && h("span.label", `as of ${number(lease.keys_age_s)} s ago`),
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
    failure(loading.error, page),
    page && [
      h("h2", "Locks, elections and registrations", page.text && " of the leases below"),
      locksView(),
      h("div.row.spread", h("h2", counted(page.total, "lease"), " ", page.stale && h("span.badge.warn", "may be stale")), paged && pager()),
      page.total > 0 && h("div.card", h("table.stacked", {"aria-label": "Leases"},
        h("thead", h("tr", ["Lease", "Time left", "Keys"].map((label) => h("th", label)), h("td"))),
        h("tbody", page.leases.map(leaseView)))),
    ],
  ];
}
