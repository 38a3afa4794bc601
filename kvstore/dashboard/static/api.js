// Calls to the dashboard's process, and the state that all pages share.

import {draw} from "./dom.js";

const token = new URLSearchParams(location.search).get("token");
try {
  localStorage.setItem("token", token); // for locked.js
} catch {
  // Storage is switched off.
}

export const app = {session: null, cluster: null, disconnected: "", command: "", notice: null};

export class Refusal extends Error {
  constructor(status, body) {
    super(body.error);
    Object.assign(this, {status, body});
  }
}

const PING_MS = 1000;
const SILENT_MS = 5000;
let connection = new AbortController();

// Calls may be slow for good reasons, but "session" never waits for the cluster. If even that gets
// no answer, all calls fail as if the process had ended: their connections may never recover.
export async function keepPinging() {
  const signal = AbortSignal.timeout(SILENT_MS);
  if (!document.hidden) await call("session", {}, {signal}).catch(() => {
    if (!signal.aborted) return;
    connection.abort();
    connection = new AbortController();
  });
  setTimeout(keepPinging, PING_MS);
}

const CHANGES = new Set(["put", "delete", "delete-prefix", "revoke", "fault"]);

const unanswered = (name, signal) => (error) => {
  const outcome = CHANGES.has(name) ? " The change may or may not have happened. Look before you retry." : "";
  throw signal?.aborted ? error : new Refusal(0, {error: `The dashboard's process does not answer.${outcome}`});
};

export async function post(name, body, signal) {
  const response = await fetch(`/api/${name}`, {
    method: "POST",
    headers: {Authorization: `Bearer ${token}`, "Content-Type": "application/json"},
    body: JSON.stringify(body),
    signal: signal ? AbortSignal.any([signal, connection.signal]) : connection.signal,
  }).catch(unanswered(name, signal));
  if (response.ok) return response;
  const fallback = {error: `The dashboard answered ${response.status} ${response.statusText}.`};
  throw new Refusal(response.status, await response.json().catch(() => fallback));
}

// Return the response. Unless the call is `quiet`, it is the user's action, whose command is shown.
export async function call(name, body = {}, {quiet = false, signal} = {}) {
  const response = await (await post(name, body, signal)).json().catch(unanswered(name, signal));
  if (response.command && !quiet) showCommand(response.command);
  return response;
}

// Yield the objects of a response with one on each line.
export async function* messages(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; ; ) {
    const {value, done} = await reader.read().catch(() => ({done: true}));
    if (done) throw new Refusal(0, {error: "The connection to the dashboard's process has ended."});
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    for (const line of lines) yield JSON.parse(line);
  }
}

export function showCommand(command) {
  app.command = command;
  draw();
}

export function notify(text, kind = "ok") {
  const notice = (app.notice = {text, kind});
  draw();
  if (kind !== "ok") return;
  setTimeout(() => {
    if (app.notice === notice) app.notice = null;
    draw();
  }, 4000);
}

// Runs one task at a time: a new one aborts the one before, so late responses never win.
export class Latest {
  error = null;
  busy = false;
  #controller;

  async run(task) {
    this.abort();
    const {signal} = (this.#controller = new AbortController());
    this.busy = true;
    draw();
    let error = null;
    try {
      await task(signal);
    } catch (thrown) {
      if (!(thrown instanceof Refusal) && !signal.aborted) reportError(thrown);
      error = thrown;
    }
    if (signal.aborted) return;
    Object.assign(this, {error, busy: false});
    draw();
  }

  abort() {
    this.#controller?.abort();
    this.busy = false;
  }
}
