// Reads the journal of changes. It has no watch, and each request scans it, so only what is on screen is asked for.
// Only drawing starts a request, and a hidden tab draws no frames.

import { get } from "./api.js";
import { redraw } from "./dom.js";

const MAX_AGE_MS = 10_000;
const REASONS = {
  403: "You may not see this history: it needs the permission to list changes.history.xebec.io.",
  404: "This cluster keeps no history.",
};

const responses = new Map();

export const forgetChanges = () => responses.clear();

async function load(query) {
  const response = await get(`changes?${query}`);
  if (REASONS[response.status]) return { items: [], problem: REASONS[response.status] };
  if (!response.ok) throw await response.json().catch(() => new Error(response.statusText));
  return response.json();
}

async function refresh(query, entry, isFinal) {
  entry.isDue = false;
  try {
    entry.value = await load(query);
    if (isFinal) return;
  } catch (error) {
    entry.value = { ...entry.value, problem: `Failed to read the history: ${error.message}` };
  } finally {
    redraw();
  }
  setTimeout(() => {
    entry.isDue = true;
    redraw();
  }, MAX_AGE_MS);
}

/** `{items, more, paused, problem}` as last read, newest first. A diff never changes, so it is read once. */
export function changes(parameters) {
  const query = String(new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)));
  if (!responses.has(query)) responses.set(query, { isDue: true, value: { items: [], problem: "Loading…" } });
  const entry = responses.get(query);
  if (entry.isDue) refresh(query, entry, parameters.diff);
  return entry.value;
}
