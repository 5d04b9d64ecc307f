// The columns of each kind, and tables that draw one page of their rows however many there are.

import { compare } from "./api.js";
import { h, redraw } from "./dom.js";
import { age, badge, bytes, empty, lines, link, meter, number } from "./widgets.js";

const [PAGE_ROWS, CELL_LINES] = [40, 4];

const why = (row) => row.why && h("p.why", row.why);
const few = (texts) => (texts.length > CELL_LINES ? [...texts.slice(0, CELL_LINES - 1), `and ${texts.length - CELL_LINES + 1} more`] : texts);

const text = (heading, field) => ({ heading, cell: (row) => row[field] });
const name = (heading, field) => ({ heading, cell: (row) => lines([row[field]]), order: (row) => row[field] });
const texts = (heading, field) => ({ heading, cell: (row) => lines(few(row[field])), whole: (row) => lines(row[field]), order: (row) => row[field][0] });
const size = (heading) => ({ heading, cell: (row) => bytes(row.bytes), order: (row) => row.bytes });
const time = (heading, field, suffix) => ({ heading, cell: (row) => age(row[field], suffix), order: (row) => -Date.parse(row[field]) || 0 });
const status = (heading) => ({ heading, cell: badge, order: (row) => row.rank + row.status });
const load = (heading, used, total) => ({ heading, cell: (row) => meter(heading, row[used], row[total]), order: (row) => row[used] / row[total] || 0 });
const onPhone = (column) => ({ ...column, isOnPhone: true });

// A column is sorted by its `order`, or else by its cell. A phone shows the first two columns, and those that ask for it. An object's own
// page shows the `whole` of a cell.
const NAME = { heading: "Name", cell: (row) => [link(row.key), why(row)], order: (row) => row.name };
const STATUS = status("Status");
const NAMESPACE = onPhone(name("Namespace", "namespace"));
const KIND = text("Kind", "kind");
const READY = { ...text("Ready", "ready"), order: (row) => parseInt(row.ready) || 0 };
const VERSION = text("Version", "version");
const ADDRESS = text("Address", "address");
const EXTERNAL = onPhone(texts("External address", "external"));
const CLASS = name("Class", "class");
const AGE = time("Age", "created");
const NODE = { heading: "Node", cell: (row) => link(`Node//${row.node}`), order: (row) => row.node };

export const COLUMNS = {
  Problem: [NAME, STATUS, NAMESPACE, onPhone(KIND)],
  Workload: [NAME, STATUS, NAMESPACE, KIND, READY, AGE],
  Pod: [NAME, STATUS, NAMESPACE, READY, text("Restarts", "restarts"), NODE, AGE],
  Service: [NAME, STATUS, NAMESPACE, text("Type", "type"), EXTERNAL, texts("Ports", "ports"), { ...READY, heading: "Endpoints" }],
  Ingress: [NAME, STATUS, NAMESPACE, CLASS, texts("Hosts", "hosts"), EXTERNAL],
  Node: [NAME, STATUS, onPhone(load("CPU", "cpuUsed", "cpu")), onPhone(load("Memory", "memoryUsed", "memory")), ADDRESS, VERSION, AGE],
  Event: [
    { heading: "Object", cell: (row) => [link(row.owner), " ", h("small", row.owner.split("/")[0]), why(row)], order: (row) => row.owner },
    status("Reason"), NAMESPACE, text("Count", "count"), onPhone(time("Seen", "seen")),
  ],
  PersistentVolumeClaim: [NAME, STATUS, NAMESPACE, onPhone(size("Size")), CLASS, AGE],
  PersistentVolume: [NAME, STATUS, onPhone(size("Size")), CLASS, AGE],
  Master: [NAME, status("Role"), ADDRESS, text("Revision", "revision"), text("Term", "term"), size("Store"), VERSION],
  Snapshot: [NAME, STATUS, onPhone(time("Last good", "taken", " ago"))],
  Certificate: [NAME, STATUS, onPhone({ heading: "Expires", cell: (row) => row.expires.slice(0, 10) })],
};

/** The column and the direction, 1 or -1, that the user has chosen for each kind. */
const sorting = new Map();

function sorted(kind, rows) {
  if (!sorting.has(kind)) return rows;
  const { column, direction } = sorting.get(kind);
  const keyed = rows.map((row) => [(column.order ?? column.cell)(row) ?? "", row]);
  return keyed.sort(([a], [b]) => direction * compare(a, b)).map(([, row]) => row);
}

/** Clicks sort ascending, then descending, then worst first again. */
function header(kind, column) {
  const direction = sorting.get(kind)?.column === column ? sorting.get(kind).direction : 0;
  const onclick = () => {
    if (direction < 0) sorting.delete(kind);
    else sorting.set(kind, { column, direction: direction ? -1 : 1 });
    pages.delete(kind);
    redraw();
  };
  return [{ "aria-sort": ["descending", null, "ascending"][direction + 1] }, h("button", { onclick }, column.heading)];
}

/** The page that the table of each kind is on. */
export const pages = new Map();

export function table(kind, rows) {
  if (rows.length === 0) return empty("None.");
  const last = Math.ceil(rows.length / PAGE_ROWS) - 1;
  const page = Math.min(pages.get(kind) ?? 0, last);
  const [from, to] = [page * PAGE_ROWS, Math.min(rows.length, (page + 1) * PAGE_ROWS)];
  const cells = (tag, content) => COLUMNS[kind].map((column, at) => h(at < 2 || column.isOnPhone ? tag : `${tag}.wide`, ...content(column)));
  const line = (row) => h("tr", { "data-key": row.key }, cells("td", ({ cell }) => [cell(row)]));
  const turn = (label, target) => {
    const onclick = () => {
      pages.set(kind, target);
      redraw();
    };
    return h("button", { "aria-disabled": target === page, onclick }, label);
  };
  return [
    h("table", h("thead", h("tr", cells("th", (column) => header(kind, column)))), h("tbody", sorted(kind, rows).slice(from, to).map(line))),
    last > 0 && h(
      "div.pager",
      h("span", `${number(from + 1)}–${number(to)} of ${number(rows.length)}`),
      turn("Previous", Math.max(0, page - 1)),
      turn("Next", Math.min(last, page + 1)),
    ),
  ];
}
