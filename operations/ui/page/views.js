// The sections of the page, as functions of the rows. Status and cause of each row come from `xebec ui`.

import { all, compare, find, wasLinkRefused, worstFirst } from "./api.js";
import { h, redraw } from "./dom.js";
import { logs } from "./logs.js";
import { COLUMNS, pages, table } from "./tables.js";
import { lastChange, latestChanges } from "./timeline.js";
import { usageOf } from "./usage.js";
import { age, badge, bytes, card, empty, heading, href, lines, link, meter, needsAttention, notices, number, plural, pluralOf } from "./widgets.js";

const WORKLOADS = ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job", "CronJob"];
const PLACES = ["error", "warning", "replaced"];
// How many the overview shows.
const [PROBLEMS, NODES, PODS_OF_NODE, EVENTS] = [5, 6, 60, 4];
const TITLES = { PersistentVolumeClaim: "Claims", PersistentVolume: "Volumes" };

// It belongs to one entry of the browser's history, so it outlasts a reload and the way back, and no other section gets it.
let filter;

export function restoreFilter() {
  filter = { text: "", namespace: "", ...history.state };
}

const sourcesOf = (kind) => ({ Workload: WORKLOADS, Snapshot: ["Master"] })[kind] ?? [kind];
const isFailingWorkload = (row) => WORKLOADS.includes(row.kind) && needsAttention(row);
const sum = (rows, field) => rows.reduce((total, row) => total + row[field], 0);
const titleOf = (kind) => TITLES[kind] ?? pluralOf(kind);
const more = (section, text = "View all") => h("a.more", { href: `#/${section}` }, text);

export function rowsOf(kind) {
  if (kind === "Certificate") return all(kind).toSorted((a, b) => compare(a.expires, b.expires));
  return kind === "Workload" ? WORKLOADS.flatMap(all).sort(worstFirst) : all(kind);
}

/** The cluster's own problems, and then those to which `xebec ui` has given a place. */
function allProblems() {
  const own = ["Master", "Redundancy", "Settings", "Certificate", "Node"].flatMap(rowsOf).filter(needsAttention);
  const listed = [...WORKLOADS, "Pod", "PersistentVolumeClaim", "Service", "Ingress"].flatMap(all).filter((row) => row.place);
  return [...own, ...PLACES.flatMap((place) => listed.filter((row) => row.place === place))];
}

export const attention = () => [heading("Needs attention"), h("section.card", table("Problem", allProblems()))];

export function overview() {
  const [masters, nodes, workloads, pods] = ["Master", "Node", "Workload", "Pod"].map(rowsOf);
  const problems = allProblems();
  const measured = nodes.filter((node) => node.cpuUsed != null);
  const counts = Object.entries({ master: masters.filter((row) => !row.status.startsWith("witness")), node: nodes, workload: workloads, pod: pods });
  const missing = notices("Pod", ...WORKLOADS);
  return [
    heading("Overview", counts.filter(([, rows]) => rows.length).map(([word, rows]) => plural(rows.length, word)).join(" · ")),
    h(
      "div.tiles",
      readiness("Nodes", nodes, "cordoned"),
      readiness("Pods", pods, "finished"),
      usage("CPU", sum(measured, "cpuUsed"), sum(measured, "cpu"), (cores) => plural(cores, "core")),
      usage("Memory", sum(measured, "memoryUsed"), sum(measured, "memory"), bytes),
    ),
    h(
      "div.columns",
      h(
        "div",
        card(
          "Needs attention",
          problems.length > PROBLEMS && more("attention", `View all ${number(problems.length)}`),
          h("ul.items", problems.slice(0, PROBLEMS).map((row) => item(row, row.key, badge(row)))),
          missing || (problems.length === 0 && empty("Nothing. All workloads are running.")),
        ),
        card("Nodes", more("nodes"), notices("Node"), h("div.nodes", busiest(nodes).map((node) => nodeTile(node, pods)))),
      ),
      h(
        "div",
        card("Control plane", more("control-plane", "Details"), notices("Master") || controlPlane(masters)),
        card(
          "Events",
          more("events"),
          h("ul.items.brief", latestEvents().map((event) => item(event, event.owner, age(event.seen)))),
          notices("Event") || (all("Event").length === 0 && empty("None.")),
        ),
      ),
    ),
  ];
}

function tile(title, value, note, parts) {
  const bar = Object.entries(parts).map(([level, size]) => size > 0 && h(`i.${level}`, { style: `flex-grow: ${size}` }));
  return h("div.card.tile", h("h2", title), h("p", h("strong", value), " ", h("small", note)), h("div.bar", bar));
}

/** `idle` is the word for the rows that are neither healthy nor a problem. */
function readiness(title, rows, idle) {
  const levels = { ok: 0, warning: 0, error: 0, idle: 0 };
  for (const { level } of rows) levels[level]++;
  const note = `of ${number(rows.length)} healthy${levels.idle ? `, ${number(levels.idle)} ${idle}` : ""}`;
  return rows.length ? tile(title, number(levels.ok), note, levels) : tile(title, "–", "", {});
}

function usage(title, used, total, format) {
  const percent = Math.round((100 * used) / total);
  return total ? tile(title, `${percent}%`, `of ${format(total)}`, { used: percent, free: 100 - percent }) : tile(title, "–", "", {});
}

function item(row, key, end) {
  const place = key.split("/", 2).filter(Boolean).join(" in ");
  const change = isFailingWorkload(row) && lastChange(row);
  return h(`li.${row.level}`, { "data-key": row.key }, h("div", link(key), " ", h("small", place)), end, h("p.why", row.why), change);
}

/** One for each reason, so that one busy workload does not fill the list. */
function latestEvents() {
  const byReason = Map.groupBy(all("Event"), (event) => event.status);
  return [...byReason.values()].slice(0, EVENTS).map(([latest]) => latest);
}

function busiest(nodes) {
  const load = (node) => (needsAttention(node) ? 9 : Math.max(node.cpuUsed / node.cpu, node.memoryUsed / node.memory) || 0);
  return nodes.toSorted((a, b) => load(b) - load(a)).slice(0, NODES).sort(worstFirst);
}

function nodeTile(node, pods) {
  const own = pods.filter((pod) => pod.node === node.name && pod.level !== "idle");
  // Of one namespace's pods, the number would pass for the node's.
  const count = !all("Cluster")[0]?.scope && h("small", plural(own.length, "pod"));
  return h(
    "a.node",
    { href: href(node.key), "data-key": node.key },
    h("header", h("span.name", node.name), node.level === "ok" ? count : badge(node)),
    h("div.pods", own.slice(0, PODS_OF_NODE).map((pod) => h(`i.${pod.level}`, { title: `${pod.name}: ${pod.status}` }))),
    meter("CPU", node.cpuUsed, node.cpu),
    meter("Memory", node.memoryUsed, node.memory),
  );
}

function controlPlane(masters) {
  const taken = all("Snapshot").map((row) => row.taken).filter(Boolean).sort().pop();
  const [certificate] = rowsOf("Certificate");
  const member = (master) => h(
    `li.${master.level}`,
    h("div", link(master.key), " ", h("small", master.revision && `revision ${number(master.revision)}`)),
    master.level === "error" ? badge(master) : h(master.status.endsWith("leader") ? "span.badge.used" : "span.badge.idle", master.status),
  );
  return [
    h("ul.items", masters.map(member)),
    facts([
      ["Store", bytes(masters[0]?.bytes)],
      ["Last snapshot", age(taken, " ago") || "none"],
      ["Certificates", certificate && (certificate.level === "error" ? "expired" : age(certificate.expires, " left"))],
    ]),
  ];
}

function facts(pairs) {
  return h("dl", pairs.filter(([, value]) => value || value === 0).map(([name, value]) => h("div", h("dt", name), h("dd", value))));
}

/** A table for each kind, with the filters. */
export function list(title, kinds) {
  const rows = kinds.map(rowsOf);
  const namespaces = new Set(rows[0].map((row) => row.namespace).filter(Boolean));
  const words = filter.text.toLowerCase().split(" ").filter(Boolean);
  const isInNamespace = (row) => !filter.namespace || !row.namespace || row.namespace === filter.namespace;
  const matches = (row) => isInNamespace(row) && words.every((word) => row.searched.includes(word));
  const control = (field, label) => ({
    "aria-label": label,
    value: filter[field],
    oninput(event) {
      filter[field] = event.target.value;
      history.replaceState(filter, "");
      pages.clear();
      redraw();
    },
  });
  const option = (value) => h("option", { value }, value || "All namespaces");
  const controls = h(
    "div.controls",
    h("input", { type: "search", placeholder: "Filter (press /)", ...control("text", "Filter") }),
    namespaces.size > 0 && h("select", control("namespace", "Namespace"), [...namespaces.add("").add(filter.namespace)].sort().map(option)),
  );
  const tables = kinds.map((kind, at) => {
    const [missing, found] = [notices(...sourcesOf(kind)), rows[at].filter(matches)];
    const isFilteredOut = rows[at].length > 0 && found.length === 0;
    const content = [missing, isFilteredOut ? empty("Nothing matches the filter.") : (!missing || found.length > 0) && table(kind, found)];
    return kinds.length > 1 ? card(titleOf(kind), null, content) : h("section.card", content);
  });
  const isCounted = kinds.length === 1 && (rows[0].length > 0 || !notices(...sourcesOf(kinds[0])));
  return [heading(title, isCounted && plural(rows[0].length, kinds[0].toLowerCase()), controls), tables];
}

/** One object, with its pods, log, events and changes. */
export function details(key) {
  const row = find(key);
  if (!row) return [notices(key.split("/")[0]) || heading("Not found", `There is no ${key}. It may have been deleted.`)];
  const belongs = {
    Node: (pod) => pod.node === row.name,
    PersistentVolumeClaim: (pod) => pod.namespace === row.namespace && pod.claims.includes(row.name),
  }[row.kind] ?? ((other) => other.owner === key);
  const pods = all("Pod").filter(belongs);
  const keys = new Set([key, ...pods.map((pod) => pod.key)]);
  const related = {
    Workload: all("Job").filter((job) => job.owner === key),
    Service: (row.services ?? []).map((name) => find(`Service/${row.namespace}/${name}`)).filter(Boolean),
    Pod: pods,
    Event: all("Event").filter((event) => keys.has(event.owner)),
  };
  const columns = (COLUMNS[row.kind] ?? COLUMNS.Workload).slice(2).map((column) => [column.heading, (column.whole ?? column.cell)(row)]);
  const used = row.kind === "Pod" && row.phase === "Running" && usageOf(row);
  const others = {
    Owner: link(row.owner),
    Address: row.address,
    Images: row.images?.join(", "),
    Requests: lines(row.requests),
    Limits: lines(row.limits),
    Usage: used && `cpu ${Math.round(used.cpu * 1000)}m, memory ${bytes(used.memory)}`,
    Selector: row.selector,
    Conditions: lines(row.conditions),
    Schedule: row.schedule,
    Volume: row.volume && link(`PersistentVolume//${row.volume}`),
    Allocatable: row.cpu && `${plural(row.cpu, "core")}, ${bytes(row.memory)}`,
    System: row.system,
    Kernel: row.kernel,
    Runtime: row.runtime,
  };
  return [
    heading(row.name, row.kind, badge(row)),
    h(`p.banner.${row.level}`, row.why),
    h("section.card", facts(Object.entries({ ...Object.fromEntries(columns), ...others }))),
    isFailingWorkload(row) && latestChanges(row, true),
    row.kind === "Pod" && row.node && logs(row),
    Object.entries(related).map(([kind, rows]) => rows.length > 0 && card(titleOf(kind), null, table(kind, rows))),
    !isFailingWorkload(row) && latestChanges(row, false),
  ];
}

export function locked() {
  if (wasLinkRefused) return heading("This link is not valid", "A link works once. Open the last one that “xebec ui” printed.");
  return heading("You are not logged in", "A session ends when “xebec ui” does. Open the last link that it printed.");
}
