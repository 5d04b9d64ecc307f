// Follows the log of one container. A stream that breaks, ends early or falls silent is simply opened again, with the last lines
// (docs/adr/0171).

import { SILENT, stream } from "./api.js";
import { h, redraw } from "./dom.js";
import { card } from "./widgets.js";

// As many are kept as each stream begins with. Those that are not shown prove that the log is cut.
const [KEPT_LINES, SHOWN_LINES] = [510, 500];
const MAX_CHARACTERS = 60_000;
const [BATCH_MS, RETRY_MS] = [100, 2000];
// deno-lint-ignore no-control-regex
const COLOURS = /\x1b\[[\d;]*[A-Za-z]/g;
const TIMESTAMPS = /^\d{4}-\d\d-\d\dT\S+ /gm;
const GAP = "[Lines may be missing here.]";
const CUT = "Earlier lines are left out. “kubectl logs” shows them.";

let choice, log;

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const shorten = (line) => (line.length > MAX_CHARACTERS ? `${line.slice(0, MAX_CHARACTERS)} [The rest of this line is left out.]` : line);

export function closeLogs() {
  log?.abort.abort();
  log = null;
}

/** Adds the lines of one stream that `own` lacks. A line is known by its timestamp and text; the order of timestamps is not relied on. */
async function receive(own, query) {
  const known = new Set(own.lines);
  let [isFirst, isJoined] = [true, known.size === 0];
  for await (const { lines, rest } of stream(`logs?${query}`, own.abort.signal)) {
    for (const line of lines.map(shorten)) {
      // The stream may begin in the middle of a long line that is already shown.
      const isFragment = isFirst && !isJoined && line < own.lines.at(-1);
      if (known.has(line)) isJoined = true;
      else if (!isFragment) {
        own.lines.push(...(isJoined ? [line] : [GAP, line]));
        isJoined = true;
      }
      isFirst = false;
    }
    // A last line without a newline is shown too, unless it is only the start of a known one.
    const start = shorten(rest);
    if (rest || lines.length) own.rest = own.lines.some((line) => line.startsWith(start)) ? "" : start;
    own.lines = own.lines.slice(-KEPT_LINES);
    [own.note, own.isOpen] = ["", true];
    redraw();
    await sleep(BATCH_MS);
  }
}

/** `isComplete` says that the container had ended before the stream began, so that its end is the end of the log. */
async function read(own, query, isComplete) {
  own.isDue = own.isOpen = false;
  try {
    await receive(own, query);
    if (isComplete) own.note = "End of the log.";
    else await sleep(RETRY_MS);
    own.isDue = !isComplete;
  } catch (error) {
    // A container that prints nothing looks like a dead connection, until the next stream opens.
    if (error !== SILENT || !own.isOpen) {
      own.note = `${error.message.trim()}\nReconnecting…`;
      redraw();
      await sleep(RETRY_MS);
    }
    own.isDue = true;
  }
  redraw();
}

/** The text of the last whole lines that fit, and whether there are more. */
function tail({ lines, rest }) {
  const all = rest ? [...lines, rest] : lines;
  const shown = all.slice(-SHOWN_LINES).map((line) => line.replace(TIMESTAMPS, ""));
  let size = shown.reduce((total, line) => total + line.length, 0);
  while (size > MAX_CHARACTERS && shown.length > 1) size -= shown.shift().length;
  return { text: shown.join("\n").replace(COLOURS, ""), isCut: shown.length < all.length };
}

export function logs(pod) {
  if (choice?.pod !== pod.name || choice.namespace !== pod.namespace) {
    choice = { namespace: pod.namespace, pod: pod.name, container: pod.failing ?? pod.containers[0], previous: false };
  }
  const query = new URLSearchParams(choice);
  const run = pod.runs.find(({ name }) => name === choice.container);
  // A container that has started since has a new log.
  const id = [query, pod.uid, run?.id].join();
  if (log?.id !== id) {
    closeLogs();
    log = { id, lines: [], rest: "", isDue: true, abort: new AbortController() };
  }
  // Only drawing opens a stream, so none is opened for a pod that is gone.
  if (choice.previous && !run?.hasPrevious) log.note = "This container has no previous run.";
  else if (log.isDue) read(log, query, choice.previous || !run?.isRunning);
  if (!log.isPaused) Object.assign(log, tail(log));
  const note = log.note || (!log.text && (log.note === "" ? "Nothing has been logged yet." : "Loading…"));
  const choose = (change) => {
    Object.assign(choice, change);
    redraw();
  };
  const onchange = (event) => choose({ container: event.target.value });
  const onscroll = (event) => {
    if (log) log.isPaused = event.target.scrollTop < -1;
    redraw();
  };
  const controls = h(
    "div.controls",
    h("select", { "aria-label": "Container", value: choice.container, onchange }, pod.containers.map((name) => h("option", name))),
    h("button", { "aria-pressed": choice.previous, onclick: () => choose({ previous: !choice.previous }) }, "Previous run"),
  );
  const text = h("div.log", { tabindex: 0, role: "region", "aria-label": "Log", onscroll }, h("pre", log.text, h("em", note)));
  return card(log.isPaused ? "Log, paused" : "Log", controls, h("p.empty", log.isCut && CUT), text);
}
