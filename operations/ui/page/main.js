// The frame of the page: navigation, keys, theme, and the state of the connection.

import { all, confirmed, connection, follow, isLive, logIn } from "./api.js";
import { h, onRedraw, patch, redraw } from "./dom.js";
import { closeLogs } from "./logs.js";
import { pages } from "./tables.js";
import { closeTimeline, historyPage } from "./timeline.js";
import { attention, details, list, locked, overview, restoreFilter, rowsOf } from "./views.js";
import { empty, icon, needsAttention, number } from "./widgets.js";

// Path, title, kinds and icon. The keys 1 to 9 open them.
const SECTIONS = [
  ["", "Overview", [], "M4 4h6v8H4zM14 4h6v4h-6zM14 12h6v8h-6zM4 16h6v4H4z"],
  ["workloads", "Workloads", ["Workload"], "m12 3 9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5"],
  ["pods", "Pods", ["Pod"], "m12 3 8 4v10l-8 4-8-4V7zM4 7l8 5 8-5M12 12v9"],
  ["services", "Services", ["Service", "Ingress"], "M3 12h7l5-6h6M10 12l5 6h6M18 3l3 3-3 3M18 15l3 3-3 3"],
  ["nodes", "Nodes", ["Node"], "M3 4h18v6H3zM3 14h18v6H3zM7 7h.1M7 17h.1"],
  ["volumes", "Volumes", ["PersistentVolumeClaim", "PersistentVolume"], "M4 6c0-4 16-4 16 0S4 10 4 6v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0"],
  ["events", "Events", ["Event"], "M3 12h4l3-8 4 16 3-8h4"],
  ["control-plane", "Control plane", ["Master", "Snapshot", "Certificate"], "M9 3h6v6H9zM3 15h6v6H3zM15 15h6v6h-6zM10 9l-4 6M14 9l4 6M9 18h6"],
  ["history", "History", [], "M4 12a8 8 0 1 0 3-6L4 9M4 4v5h5M12 8v4l3 2"],
];
const MOON = "M20 14A8 8 0 1 1 10 4a7 7 0 0 0 10 10z";

const [root, nav, footer, main] = ["html", "nav", "footer", "main"].map((tag) => document.querySelector(tag));

function toggleTheme() {
  const isDark = localStorage.theme ? localStorage.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  root.style.colorScheme = localStorage.theme = isDark ? "light" : "dark";
}

function currentPath() {
  try {
    return decodeURI(location.hash.slice(2));
  } catch {
    return "";
  }
}

function content(path) {
  if (connection === "locked") return locked();
  if (connection === "connecting") return empty("Loading…");
  if (!path) return overview();
  if (path === "attention") return attention();
  if (path.split("/")[0] === "history") return historyPage(path);
  const [, title, kinds] = SECTIONS.find(([own]) => own === path) ?? [];
  return title ? list(title, kinds) : details(path);
}

function navigation([path, title, kinds, drawing], at) {
  const count = path !== "events" && kinds.flatMap(rowsOf).filter(needsAttention).length;
  const attributes = { href: `#/${path}`, "aria-current": path === currentPath().split("/")[0] && "page", "aria-keyshortcuts": at + 1 };
  return h("a", attributes, icon(drawing), title, count > 0 && h("b.badge.warning", { title: "Need attention" }, `${number(count)} !`));
}

/** The time at which the rows were last known to be current, with its date unless that is today. */
function lastConfirmed() {
  if (confirmed.at === null) return null;
  const time = new Date(confirmed.at);
  return time.toDateString() === new Date().toDateString() ? time.toLocaleTimeString() : time.toLocaleString();
}

onRedraw(() => {
  const [[cluster], since] = [all("Cluster"), lastConfirmed()];
  const trouble = !isLive() && (connection === "offline" ? "“xebec ui” does not respond" : confirmed.why);
  patch(nav, SECTIONS.map(navigation));
  patch(footer, [
    isLive() ? h("span.badge.ok", "Live · read-only") : h("span.badge.warning", since ? `As of ${since}` : "Not live"),
    h("button", { "aria-label": "Switch between light and dark", onclick: toggleTheme }, icon(MOON)),
    h("small", [cluster?.name, cluster?.version].join("\n")),
  ]);
  patch(main, [
    h("p.banner.error", { role: "alert" }, trouble && `${trouble}. ${since ? `This is the state as of ${since}.` : "This may be out of date."}`),
    h("p.banner.warning", { role: "status" }, cluster?.warning),
    h("p.banner.idle", cluster?.scope && `Only the namespace ${cluster.scope} is shown. “xebec ui -n NAME” shows another.`),
    content(currentPath()),
  ]);
  document.title = [main.querySelector("h1")?.textContent, "Xebec"].filter(Boolean).join(" · ");
});

addEventListener("hashchange", () => {
  logIn();
  closeLogs();
  closeTimeline();
  pages.clear();
  restoreFilter();
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
  redraw();
});

addEventListener("keydown", (event) => {
  if (event.key === "Escape") main.focus({ preventScroll: true });
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches("input, select")) return;
  if (event.key === "/") main.querySelector("input")?.focus();
  else if (SECTIONS[event.key - 1]) location.hash = `/${SECTIONS[event.key - 1][0]}`;
  else return;
  event.preventDefault();
});

root.style.colorScheme = localStorage.theme ?? "";
restoreFilter();
redraw();
// “Live” ends also while nothing arrives.
setInterval(redraw, 1000);
await logIn();
follow();
document.addEventListener("visibilitychange", () => {
  closeLogs();
  follow();
});
