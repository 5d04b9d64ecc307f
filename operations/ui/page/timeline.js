// Who changed what and when: in the cluster, in a namespace, or of one object.

import { all } from "./api.js";
import { changes, forgetChanges } from "./changes.js";
import { h, redraw } from "./dom.js";
import { age, card, empty, heading, href } from "./widgets.js";

const [PER_PAGE, PER_OBJECT, MAX_DIFF_LINES] = [50, 5, 1000];
const ACTIONS = { create: ["created", "ok"], update: ["changed", "used"], delete: ["deleted", "error"], finalize: ["removed", "idle"] };
const LINES = { "+": "ins.ok", "-": "del.error", "@": "span.idle" };
const RESOURCES = {
  CronJob: "cronjobs.batch",
  DaemonSet: "daemonsets.apps",
  Deployment: "deployments.apps",
  Ingress: "ingresses.networking.k8s.io",
  Job: "jobs.batch",
  Node: "nodes",
  PersistentVolume: "persistentvolumes",
  PersistentVolumeClaim: "persistentvolumeclaims",
  Pod: "pods",
  ReplicaSet: "replicasets.apps",
  ReplicationController: "replicationcontrollers",
  Service: "services",
  StatefulSet: "statefulsets.apps",
};

// Whether the reader has opened or closed a change, by its ID; and the last ID of each newer page.
const opened = new Map();
const cursors = [];

export function closeTimeline() {
  opened.clear();
  cursors.length = 0;
  forgetChanges();
}

const actionOf = (change) => ACTIONS[change.action] ?? [change.action, "idle"];
const objectOf = ({ namespace, group, resource, name }) => ({ namespace, resource: group ? `${resource}.${group}` : resource, name });
const scopeOf = ({ namespace, kind, name }) => ({ namespace, resource: RESOURCES[kind], name });
const address = ({ namespace, resource, name }) => href(["history", namespace, resource, name].join("/").replace(/\/+$/, ""));

function button(label, attributes, act) {
  const onclick = () => {
    if (!attributes["aria-disabled"]) act();
    redraw();
  };
  return h("button", { ...attributes, onclick }, label);
}

function diff(change, scope) {
  if (change.action === "create") return null;
  const { items, problem } = changes({ ...scope, before: change.id + 1, limit: 1, diff: true });
  const found = items.find(({ id }) => id === change.id);
  if (!found?.diff) return h("p.why", problem ?? (found ? "There is no difference to show." : "This change is no longer in the history."));
  const lines = found.diff.trimEnd().split("\n");
  return h(
    "pre.diff",
    { tabindex: 0, role: "region", "aria-label": "Diff" },
    lines.slice(0, MAX_DIFF_LINES).map((line) => h(LINES[line[0]] ?? "span", line)),
    lines.length > MAX_DIFF_LINES && h("span.idle", "“xebec history” shows the rest."),
  );
}

function entry(change, scope, startsOpen) {
  const { id, namespace } = change;
  const [[action, level], isOpen] = [actionOf(change), opened.get(id) ?? startsOpen];
  const circumstances = [
    change.impersonator ? `${change.impersonator} as ${change.user}` : change.user,
    change.client,
    change.sourceIP,
    change.subresource,
    change.cascade && "part of another deletion",
    change.undoOf && `undoes change ${change.undoOf}`,
  ];
  return h(
    `li.${level}`,
    { "data-key": String(id) },
    h(
      "div",
      h("a.name", { href: address(objectOf(change)) }, change.name),
      " ",
      h("small", change.kind, namespace && ` in ${namespace}`),
      h("p.why", `${action} `, age(change.time, " ago"), ` by ${circumstances.filter(Boolean).join(" · ")}`),
    ),
    button("Details", { "aria-expanded": isOpen }, () => opened.set(id, !isOpen)),
    isOpen &&
      h(
        "div.change",
        diff(change, scope),
        h("code", `xebec undo --change ${id}`, namespace && ` -n ${namespace}`),
        change.action === "create" && h("p.why", "Undoing a creation deletes the object."),
      ),
  );
}

function timeline({ items, paused, problem }, scope, opensLatest = false) {
  return [
    paused && empty(`Changes are not being recorded: ${paused}`),
    problem ? empty(problem) : items.length === 0 && !paused && empty("No changes are recorded."),
    h("ul.items.timeline", items.map((change, at) => entry(change, scope, opensLatest && at === 0))),
  ];
}

/** A deleted namespace is known only from its changes. */
function chooseNamespace(namespace, items) {
  const rows = [...all("Pod"), ...all("Service"), ...items];
  const names = new Set(["", namespace, ...rows.map((row) => (row.kind === "Namespace" ? row.name : row.namespace ?? ""))]);
  const onchange = (event) => (location.hash = address({ namespace: event.target.value }));
  const options = [...names].sort().map((value) => h("option", { value }, value || "All namespaces"));
  return h("div.controls", h("select", { "aria-label": "Namespace", value: namespace, onchange }, options));
}

/** The section, at `history[/NAMESPACE[/RESOURCE/NAME]]`. */
export function historyPage(path) {
  const [, chosen, resource, name] = path.split("/");
  const only = all("Cluster")[0]?.scope;
  const scope = { namespace: chosen || only || "", resource, name };
  const found = changes({ ...scope, before: cursors.at(-1), limit: PER_PAGE });
  const subject = [name && `${resource}/${name}`, scope.namespace && `namespace ${scope.namespace}`].filter(Boolean).join(" in ");
  // A second click may come before the next page is drawn.
  const page = cursors.length;
  const pager = h(
    "div.pager",
    h("span", `Page ${page + 1}`),
    button("Newer", { "aria-disabled": page === 0 }, () => cursors.splice(page - 1)),
    button("Older", { "aria-disabled": !found.more }, () => (cursors[page] = found.items.at(-1)?.id)),
  );
  return [
    heading("History", `Changes of ${subject || "the cluster"}`, !only && chooseNamespace(scope.namespace, found.items)),
    h("section.card", timeline(found, scope), (found.more || cursors.length > 0) && pager),
  ];
}

/** The card on an object's page. */
export function latestChanges(row, opensLatest) {
  const scope = scopeOf(row);
  if (!scope.resource) return null;
  const links = h(
    "div.controls",
    row.namespace && h("a.more", { href: address({ namespace: row.namespace }) }, "Whole namespace"),
    h("a.more", { href: address(scope) }, "View all"),
  );
  return card("Latest changes", links, timeline(changes({ ...scope, limit: PER_OBJECT }), scope, opensLatest));
}

/** One line, for the overview. */
export function lastChange(row) {
  const [change] = changes({ ...scopeOf(row), limit: 1 }).items;
  return change && h("p.why", `${actionOf(change)[0]} `, age(change.time, " ago"), ` by ${change.user}`);
}
