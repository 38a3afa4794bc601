// The selection on the keys page: key, prefix, search and revision. All parts of the page share it.

import {app, call} from "./api.js";
import {address, current} from "./route.js";

// `view` has the oldest and newest revision from the last response, and whether they are stale.
// `secrets` says that the user has asked for the data of the open Secret.
export const selection = {key: "", prefix: "", search: "", rev: 0, view: null, secrets: false};

// Return a stamp that changes whenever the page may be outdated. A compaction moves only the index.
// If this user cannot learn the index, anything may have changed at any time.
export function moment() {
  const {revision, quorum, members = []} = app.cluster ?? {};
  const index = Math.max(0, ...members.map((member) => member.applied_index ?? 0));
  return `${revision} ${quorum} ${index || performance.now()}`;
}

// Return whether a read has failed without learning the store's revisions.
export const isBlind = (reading) => Boolean(reading.error) && !reading.error.body?.view;

export function go(changes, {replace = false} = {}) {
  const {key, prefix, search, rev} = selection;
  const target = address("keys", {key, prefix, search, rev, ...changes});
  history[replace ? "replaceState" : "pushState"](null, "", target);
  dispatchEvent(new Event("hashchange"));
}

export async function read(name, body, options) {
  try {
    const response = await call(name, body, options);
    selection.view = response.view;
    return response;
  } catch (error) {
    selection.view = error.body?.view ?? selection.view;
    throw error;
  }
}

let listener;
export const onChange = (action) => (listener = action);

// Show the latest revision after a write. This replaces the reads that `go` has begun, whose
// commands would hide the write's command.
export function changed(key = selection.key) {
  if (current().page !== "keys") return; // the user has left during a slow write
  go({key, rev: 0}, {replace: key === selection.key});
  listener();
}
