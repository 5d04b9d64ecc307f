// What the pod on screen uses. It is fetched for that pod alone, because it changes all the time for every pod.

import { get } from "./api.js";
import { redraw } from "./dom.js";

const MAX_AGE_MS = 10_000;

let last = {};

async function load(pod, entry) {
  const response = await get(`usage?${new URLSearchParams({ namespace: pod.namespace, pod: pod.name })}`, AbortSignal.timeout(MAX_AGE_MS));
  entry.usage = await response.json();
  redraw();
}

/** `{cpu, memory}`, once the pod has been measured. */
export function usageOf(pod) {
  if (last.key !== pod.key) last = { key: pod.key, at: -Infinity };
  if (performance.now() - last.at > MAX_AGE_MS) {
    last.at = performance.now();
    // The frame of the page says when the connection is lost.
    load(pod, last).catch(() => {});
  }
  return last.usage;
}
