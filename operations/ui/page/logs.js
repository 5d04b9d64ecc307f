// Follows the log of one container.

import { get, text } from "./api.js";
import { h, redraw } from "./dom.js";
import { card } from "./widgets.js";

const MAX_LINES = 500;
const MAX_CHARACTERS = 60_000;
const BATCH_MS = 100;
const COLOURS = /\x1b\[[\d;]*[A-Za-z]/g;

let choice, stream;

export function closeLogs() {
  stream?.abort.abort();
  stream = null;
}

async function read(own, query) {
  try {
    const response = await get(`logs?${query}`, own.abort.signal);
    if (!response.ok) throw await response.json().catch(() => new Error(response.statusText));
    for await (const chunk of text(response)) {
      own.text = (own.text + chunk).slice(-MAX_CHARACTERS).replace(COLOURS, "").split("\n").slice(-MAX_LINES).join("\n");
      redraw();
      await new Promise((resolve) => setTimeout(resolve, BATCH_MS));
    }
    own.end = "End of the log.";
  } catch (error) {
    own.end = error.message;
  }
  redraw();
}

export function logs(pod) {
  if (choice?.pod !== pod.name || choice.namespace !== pod.namespace) {
    choice = { namespace: pod.namespace, pod: pod.name, container: pod.failing ?? pod.containers[0], previous: false };
  }
  const query = new URLSearchParams(choice);
  // A container that has started since has a new log.
  const id = [query, pod.uid, pod.restarts, pod.status].join();
  if (stream?.id !== id) {
    closeLogs();
    stream = { id, text: "", abort: new AbortController() };
    read(stream, query);
  }
  const choose = (change) => {
    Object.assign(choice, change);
    redraw();
  };
  const onchange = (event) => choose({ container: event.target.value });
  const controls = h(
    "div.controls",
    h("select", { "aria-label": "Container", value: choice.container, onchange }, pod.containers.map((name) => h("option", name))),
    h("button", { "aria-pressed": choice.previous, onclick: () => choose({ previous: !choice.previous }) }, "Previous run"),
  );
  return card("Log", controls, h("div.log", { tabindex: 0, role: "region", "aria-label": "Log" }, h("pre", stream.text, h("em", stream.end))));
}
