// Describes elements, and changes the document only where it differs, so that focus and selection survive an update.
// Strings become text nodes: nothing is ever parsed as HTML.

const SVG = new Set(["svg", "path"]);

const isShown = (child) => child || child === 0;

/** h("a.big", {href}, "text", ...); the attributes may be left out. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const attributes = children[0]?.constructor === Object && !children[0].tag ? children.shift() : {};
  return { tag, attributes: { class: classes.join(" ") || null, ...attributes }, children };
}

/** Makes `children` the content of `parent`. */
export function patch(parent, children) {
  const wanted = children.flat(Infinity).filter(isShown);
  keepFocus(parent, wanted);
  let node = parent.firstChild;
  for (const child of wanted) {
    if (!node || node.localName !== child.tag) {
      const created = create(child.tag);
      node ? node.replaceWith(created) : parent.append(created);
      node = created;
    }
    if (child.tag) update(node, child);
    else if (node.data !== String(child)) node.data = child;
    node = node.nextSibling;
  }
  while (node?.nextSibling) node.nextSibling.remove();
  node?.remove();
}

/** Adds or removes nodes before the row that has the focus, so that it goes on showing the same `data-key`. */
function keepFocus(parent, wanted) {
  const row = wanted[0]?.attributes?.["data-key"] && document.activeElement.closest("[data-key]");
  if (row?.parentNode !== parent) return;
  const place = wanted.findIndex((child) => child.attributes["data-key"] === row.dataset.key);
  if (place < 0) return;
  while (row.previousSibling && [...parent.childNodes].indexOf(row) > place) row.previousSibling.remove();
  while (parent.childNodes[place] !== row) row.before("");
}

function create(tag) {
  if (!tag) return new Text();
  return SVG.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
}

function update(element, { attributes, children }) {
  // First: a select's value needs its options.
  patch(element, children);
  const before = element.described ?? {};
  for (const name in { ...before, ...attributes }) {
    const value = attributes[name] ?? null;
    if (name === "value" || name.startsWith("on")) {
      if (element[name] !== value) element[name] = value;
    } else if (value === (before[name] ?? null)) continue;
    else if (name === "style") element.style.cssText = value ?? "";
    else if (value === null) element.removeAttribute(name);
    else element.setAttribute(name, value);
  }
  element.described = attributes;
}

let draw, isDue;

export function onRedraw(callback) {
  draw = callback;
}

/** Draws with the next frame, once however often it is called. */
export function redraw() {
  isDue ||= requestAnimationFrame(() => {
    isDue = false;
    draw();
  });
}
