// The rows that `xebec ui` streams, and the session that it asks for.

import { redraw } from "./dom.js";

const RETRY_MS = 2000;
const ORDER = { error: 0, warning: 1, ok: 2, idle: 3 };

/** "connecting", "live", "offline" or "locked". */
export let connection = "connecting";

let kinds = new Map();
const sorted = new Map();

const kindOf = (key) => key.slice(0, key.indexOf("/"));
export const compare = (a, b) => (a < b ? -1 : +(a > b));
export const worstFirst = (a, b) => a.rank - b.rank || compare(a.namespace, b.namespace) || compare(a.name, b.name);
const newestFirst = (a, b) => compare(b.seen, a.seen);

export const find = (key) => kinds.get(kindOf(key))?.get(key);

/** The rows of a kind, in the order in which they are shown. */
export function all(kind) {
  if (!sorted.has(kind)) sorted.set(kind, [...(kinds.get(kind)?.values() ?? [])].sort(kind === "Event" ? newestFirst : worstFirst));
  return sorted.get(kind);
}

const bearer = (token) => ({ authorization: `Bearer ${token}` });

export const get = (path, signal) => fetch(path, { headers: bearer(localStorage.session), signal });

/** Exchanges the link's token for a session, and takes it out of the address. */
export async function logIn() {
  const token = location.hash.match(/^#token=(\w+)/)?.[1];
  if (!token) return;
  history.replaceState(null, "", "#/");
  const response = await fetch("session", { method: "POST", headers: bearer(token) });
  if (response.ok) localStorage.session = await response.text();
}

/** Lets the browser draw and take input. Unlike a timer, it is not delayed. */
function pause() {
  const { port1, port2 } = new MessageChannel();
  port2.postMessage(null);
  return new Promise((resolve) => (port1.onmessage = resolve)).then(() => port1.close());
}

export async function* text(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let chunk; !(chunk = await reader.read()).done; ) yield chunk.value;
}

async function* lines(response) {
  let rest = "";
  for await (const chunk of text(response)) {
    const complete = (rest + chunk).split("\n");
    rest = complete.pop();
    yield* complete;
  }
}

/** Done as rows arrive, so that no frame does it for all of them. */
function indexed(key, row) {
  const searched = `${key} ${row.status} ${row.why} ${row.node ?? ""}`.toLowerCase();
  return Object.assign(row, { key, searched, rank: ORDER[row.level] });
}

/** The rows of the last connection stay until this one has delivered all of its own. */
async function receive(response) {
  const received = new Map();
  for await (const line of lines(response)) {
    const changes = JSON.parse(line);
    for (const [key, row] of changes) {
      const kind = kindOf(key);
      if (!received.has(kind)) received.set(kind, new Map());
      row ? received.get(kind).set(key, indexed(key, row)) : received.get(kind).delete(key);
      sorted.delete(kind);
    }
    if (changes.length === 0) {
      if (kinds !== received) sorted.clear();
      [kinds, connection] = [received, "live"];
      redraw();
    }
    await pause();
  }
}

let following;

/** Only while the tab is visible: a browser has six connections for all tabs. */
export async function follow() {
  following?.abort();
  const { signal } = (following = new AbortController());
  while (!document.hidden && !signal.aborted) {
    const response = await get("rows", signal).catch(() => null);
    if (response?.ok) await receive(response).catch(() => null);
    if (signal.aborted) return;
    connection = response?.status === 401 ? "locked" : "offline";
    redraw();
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}
