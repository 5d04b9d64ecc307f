// Small parts of all views, and how numbers and times are written.

import { find } from "./api.js";
import { h } from "./dom.js";

const UNITS_OF_TIME = [["y", 365 * 86400], ["d", 86400], ["h", 3600], ["m", 60]];
const NUMBER = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });

export const number = (value) => NUMBER.format(value);
export const plural = (count, word) => `${number(count)} ${word}${count === 1 ? "" : "s"}`;
export const pluralOf = (kind) => kind + (kind.endsWith("s") ? "es" : "s");
export const lines = (texts) => texts?.some(Boolean) && h("div.lines", texts.join("\n"));
export const needsAttention = (row) => row.level === "error" || row.level === "warning";

export function bytes(value) {
  if (value == null) return "";
  const power = Math.min(4, Math.floor(Math.log2(value || 1) / 10));
  return `${number(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** How far a time is from now. */
export function age(time, suffix = "") {
  if (!time) return "";
  const seconds = Math.abs(Date.now() - Date.parse(time)) / 1000;
  const [unit, length] = UNITS_OF_TIME.find(([, length]) => seconds >= 2 * length) ?? ["s", 1];
  return h("time", { datetime: time, title: time }, Math.floor(seconds / length) + unit + suffix);
}

export const icon = (d) => h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": true }, h("path", { d }));
export const badge = (row) => h(`span.badge.${row.level}`, row.status);
export const href = (key) => `#/${encodeURI(key)}`;

/** An object's name; a link if it has a page. */
export function link(key) {
  const name = key.split("/").slice(2).join("/");
  return name && (find(key) ? h("a.name", { href: href(key) }, name) : h("span.name", name));
}

export function meter(label, used, total) {
  const percent = used != null && total ? Math.round((100 * used) / total) : null;
  return h(
    percent >= 90 ? "div.meter.warning" : "div.meter",
    h("span", label),
    h("span.track", { style: `--part: ${Math.min(100, percent)}%` }),
    h("span", percent === null ? "–" : `${percent}%`),
  );
}

export const heading = (title, subtitle, ...rest) => h("header.heading", h("div", h("h1", title), h("p", subtitle)), rest);
export const card = (title, action, ...content) => h("section.card", h("header", h("h2", title), action), content);
export const empty = (text) => h("p.empty", text);

/** Why rows of these kinds are missing or out of date. */
export function notices(...kinds) {
  const found = kinds.map((kind) => find(`Notice//${kind}`)).filter(Boolean);
  const texts = found.map(({ name, status, why }) => {
    const known = { Loading: "Loading…", Forbidden: `You may not see ${pluralOf(name)}.`, "Not served": `This cluster reports no ${pluralOf(name)}.` };
    return known[status] ?? `This may be out of date: ${why}`;
  });
  return found.length > 0 && empty([...new Set(texts)].join(" "));
}
