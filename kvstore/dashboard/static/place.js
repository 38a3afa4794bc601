// Where the user is on the keys page. Its parts share this, and hear of changes through it.

import {app, call} from "./api.js";
import {address} from "./route.js";

// `view` is the server's last word on the oldest and newest revision, and whether they are stale.
// `secrets` says that the user has asked for the data of the open Secret.
export const place = {key: "", prefix: "", search: "", rev: 0, view: null, secrets: false};

// Changes with everything that can change what the page shows. A compaction moves only the index.
export function moment() {
  const {revision, quorum, members = []} = app.cluster ?? {};
  return `${revision} ${quorum} ${Math.max(0, ...members.map((member) => member.applied_index ?? 0))}`;
}

export function go(changes, {replace = false} = {}) {
  const {key, prefix, search, rev} = place;
  const target = address("keys", {key, prefix, search, rev, ...changes});
  history[replace ? "replaceState" : "pushState"](null, "", target);
  dispatchEvent(new Event("hashchange"));
}

export async function read(name, body, options) {
  try {
    const answer = await call(name, body, options);
    place.view = answer.view;
    return answer;
  } catch (error) {
    place.view = error.body?.view ?? place.view;
    throw error;
  }
}

let listener;
export const onChange = (action) => (listener = action);

// Show the present after the user has written. This replaces the reads that `go` has begun, whose
// commands would hide that of the write.
export function changed(key = place.key) {
  go({key, rev: 0}, {replace: key === place.key});
  listener();
}
