// The columns of each kind, and tables that draw one page of their rows however many there are.

import { h, redraw } from "./dom.js";
import { age, badge, bytes, empty, link, meter, number } from "./widgets.js";

const PAGE_ROWS = 40;

const why = (row) => row.why && h("p.why", row.why);

// A heading and a cell. A phone shows the first two, and those with "phone".
const NAME = ["Name", (row) => [link(row.key), why(row)]];
const STATUS = ["Status", badge];
const NAMESPACE = ["Namespace", (row) => row.namespace];
const READY = ["Ready", (row) => row.ready];
const VERSION = ["Version", (row) => row.version];
const ADDRESS = ["Address", (row) => row.address];
const AGE = ["Age", (row) => age(row.created)];
const STORAGE = [["Size", (row) => bytes(row.bytes), "phone"], ["Class", (row) => row.class], AGE];

export const COLUMNS = {
  Workload: [NAME, STATUS, NAMESPACE, ["Kind", (row) => row.kind], READY, AGE],
  Pod: [NAME, STATUS, NAMESPACE, READY, ["Restarts", (row) => row.restarts], ["Node", (row) => link(`Node//${row.node}`)], AGE],
  Node: [
    NAME, STATUS,
    ["CPU", (row) => meter("CPU", row.cpuUsed, row.cpu), "phone"],
    ["Memory", (row) => meter("Memory", row.memoryUsed, row.memory), "phone"],
    ADDRESS, VERSION, AGE,
  ],
  Event: [
    ["Object", (row) => [link(row.owner), " ", h("small", row.owner.split("/")[0]), why(row)]],
    ["Reason", badge], NAMESPACE,
    ["Count", (row) => row.count],
    ["Seen", (row) => age(row.seen), "phone"],
  ],
  PersistentVolumeClaim: [NAME, STATUS, NAMESPACE, ...STORAGE],
  PersistentVolume: [NAME, STATUS, ...STORAGE],
  Master: [
    NAME, ["Role", badge], ADDRESS,
    ["Revision", (row) => row.revision],
    ["Term", (row) => row.term],
    ["Store", (row) => bytes(row.bytes)],
    VERSION,
  ],
  Snapshot: [NAME, STATUS, ["Last good", (row) => age(row.taken, " ago"), "phone"]],
  Certificate: [NAME, STATUS, ["Expires", (row) => row.expires.slice(0, 10), "phone"]],
};

/** The page that the table of each kind is on. */
export const pages = new Map();

export function table(kind, rows) {
  if (rows.length === 0) return empty("None.");
  const last = Math.ceil(rows.length / PAGE_ROWS) - 1;
  const page = Math.min(pages.get(kind) ?? 0, last);
  const [from, to] = [page * PAGE_ROWS, Math.min(rows.length, (page + 1) * PAGE_ROWS)];
  const cells = (tag, content) => COLUMNS[kind].map((column, at) => h(at < 2 || column[2] ? tag : `${tag}.wide`, content(column)));
  const line = (row) => h("tr", { "data-key": row.key }, cells("td", ([, cell]) => cell(row)));
  const turn = (label, target) => {
    const onclick = () => {
      pages.set(kind, target);
      redraw();
    };
    return h("button", { "aria-disabled": target === page, onclick }, label);
  };
  return [
    h("table", h("thead", h("tr", cells("th", ([heading]) => heading))), h("tbody", rows.slice(from, to).map(line))),
    last > 0 && h(
      "div.pager",
      h("span", `${number(from + 1)}–${number(to)} of ${number(rows.length)}`),
      turn("Previous", Math.max(0, page - 1)),
      turn("Next", Math.min(last, page + 1)),
    ),
  ];
}
