// The rows that `xebec ui` streams, and the session that it asks for.

import { redraw } from "./dom.js";

const RETRY_MS = 2000;
// Rows are live for this long after they were confirmed, and a stream may be silent for this long.
const LIVE_MS = 8000;
const REQUEST_MS = 30_000;
const MAX_LINE = 1 << 24;
const ORDER = { error: 0, warning: 1, ok: 2, idle: 3 };

export const SILENT = new Error("no response");

/** "connecting", "open", "offline" or "locked". */
export let connection = "connecting";
export let wasLinkRefused = false;
/** When the rows were last known to be current, by the wall clock and the monotonic one, and why they no longer are. */
export const confirmed = { at: null, tick: -Infinity, why: "" };

// The monotonic clock may stand still while the machine sleeps, and the other may be set back.
const ageMs = () => Math.max(Date.now() - confirmed.at, performance.now() - confirmed.tick);
export const isLive = () => connection === "open" && !confirmed.why && ageMs() < LIVE_MS;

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

export const get = (path, signal = AbortSignal.timeout(REQUEST_MS)) => fetch(path, { headers: bearer(localStorage.session), signal });

/** Exchanges the link's token for a session, and takes it out of the address. */
export async function logIn() {
  const token = location.hash.match(/^#token=(\w+)/)?.[1];
  if (!token) return;
  history.replaceState(null, "", "#/");
  const response = await fetch("session", { method: "POST", headers: bearer(token) });
  wasLinkRefused = !response.ok;
  if (response.ok) localStorage.session = await response.text();
}

/** Lets the browser draw and take input. Unlike a timer, it is not delayed. */
function pause() {
  const { port1, port2 } = new MessageChannel();
  port2.postMessage(null);
  return new Promise((resolve) => (port1.onmessage = resolve)).then(() => port1.close());
}

/**
 * Yields the complete `lines` of a response as they arrive, with the `rest` after the last of them; first none, when the response begins.
 * Throws SILENT if nothing arrives for a while, and an error with the `status` if the request is rejected.
 */
export async function* stream(path, signal) {
  const silence = new AbortController();
  const inTime = (promise) => {
    const timer = setTimeout(() => silence.abort(), LIVE_MS);
    return promise.catch((error) => Promise.reject(silence.signal.aborted ? SILENT : error)).finally(() => clearTimeout(timer));
  };
  const response = await inTime(get(path, AbortSignal.any([signal, silence.signal])));
  if (!response.ok) {
    const { message } = await inTime(response.json()).catch(() => ({ message: response.statusText }));
    throw Object.assign(new Error(message), { status: response.status });
  }
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", chunk = { value: "" }; !chunk.done; chunk = await inTime(reader.read())) {
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop().slice(0, MAX_LINE);
    yield { lines, rest };
  }
}

/** Done as rows arrive, so that no frame does it for all of them. */
function indexed(key, row) {
  const searched = `${key} ${row.status} ${row.why} ${row.node ?? ""} ${row.address ?? ""}`.toLowerCase();
  return Object.assign(row, { key, searched, rank: ORDER[row.level] });
}

/** A line is an array of changes, or the heartbeat after a batch. The rows of the last connection stay until the first heartbeat. */
async function receive(signal) {
  const received = new Map();
  for await (const { lines } of stream("rows", signal)) {
    for (const line of lines) {
      const message = JSON.parse(line);
      Array.isArray(message) ? apply(message, received) : beat(message, received);
      await pause();
    }
  }
}

function apply(changes, received) {
  for (const [key, row] of changes) {
    const kind = kindOf(key);
    if (!received.has(kind)) received.set(kind, new Map());
    row ? received.get(kind).set(key, indexed(key, row)) : received.get(kind).delete(key);
    sorted.delete(kind);
  }
}

function beat({ ageSeconds, why }, received) {
  if (kinds !== received) sorted.clear();
  [kinds, connection, confirmed.why] = [received, "open", why];
  if (ageSeconds !== null) [confirmed.at, confirmed.tick] = [Date.now(), performance.now()].map((now) => now - 1000 * ageSeconds);
  redraw();
}

let following;

/** Only while the tab is visible: a browser has six connections for all tabs. */
export async function follow() {
  following?.abort();
  const { signal } = (following = new AbortController());
  while (!document.hidden && !signal.aborted) {
    const error = await receive(signal).catch((error) => error);
    if (signal.aborted) return;
    connection = error?.status === 401 ? "locked" : "offline";
    redraw();
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}
