// Draws the page. Text is only ever set as text. What has not changed stays in place: so does the reading position, the
// selection, and what is unfolded.

import { contact } from './node.js';
import { ago, local, timeOfDay, utc } from './words.js';

const SVG = 'http://www.w3.org/2000/svg';

// The size of the window. Reading it in the middle of a drawing would make the browser lay the page out once more.
export const room = { width: 0, outerWidth: 0, height: 0 };
export const measureRoom = () =>
  Object.assign(room, { width: document.documentElement.clientWidth, outerWidth: innerWidth, height: innerHeight });

// An element that is wanted. Children are elements, texts, or lists of them; nothing is drawn for null and false. `style` is
// an object: the policy of the page forbids the attribute. An element that is given again is not looked at.
export function h(tag, properties, ...children) {
  const wanted = children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false);
  return { tag, properties: properties ?? {}, children: wanted };
}

// Makes the children of an element as wanted. One with a `key` is recognised at another place.
export function update(parent, wanted) {
  const keys = new Set(wanted.map((child) => child.properties?.key));
  const known = new Map();
  for (const node of [...parent.childNodes]) {
    if (node.drawnKey === undefined) continue;
    if (keys.has(node.drawnKey)) known.set(node.drawnKey, node);
    else node.remove();
  }
  let next = parent.firstChild;
  for (const child of wanted) {
    const node = child.tag ? element(child, known.get(child.properties.key) ?? next, parent) : text(String(child), next);
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
  while (next) {
    const gone = next;
    next = next.nextSibling;
    gone.remove();
  }
}

function text(wanted, node) {
  if (node?.nodeType !== Node.TEXT_NODE) return document.createTextNode(wanted);
  if (node.data !== wanted) node.data = wanted;
  return node;
}

function element(wanted, node, parent) {
  if (node?.drawnFrom === wanted) return node;
  const { tag, properties, children } = wanted;
  const fits = node?.localName === tag && node.drawnKey === properties.key;
  const drawn = fits ? node : document.createElementNS(tag === 'svg' ? SVG : parent.namespaceURI, tag);
  drawn.drawnKey = properties.key;
  drawn.drawnFrom = wanted;
  const names = Object.keys(properties).filter(
    (name) => name !== 'key' && properties[name] !== null && properties[name] !== false,
  );
  for (const name of drawn.drawnNames ?? []) {
    if (names.includes(name)) continue;
    if (name.startsWith('on')) drawn[name] = null;
    else drawn.removeAttribute(name);
  }
  drawn.drawnNames = names;
  for (const name of names) {
    const value = properties[name] === true ? '' : properties[name];
    if (name.startsWith('on')) drawn[name] = value;
    else if (name === 'style') for (const [part, text] of Object.entries(value)) drawn.style.setProperty(part, text);
    else if (drawn.getAttribute(name) !== String(value)) drawn.setAttribute(name, value);
  }
  update(drawn, children);
  return drawn;
}

// What the reader has unfolded, and how many rows of each list are shown.
const unfolded = new Set();
const lengths = new Map();
let redraw = () => {};
export const onChange = (draw) => {
  redraw = draw;
};

// Whether the reader has asked for more rows of one of these lists, or has unfolded a line.
export const wantsMoreOf = (keys) => keys.some((key) => lengths.has(key)) || unfolded.size > 0;

// A line with more behind it, which is made only when it is wanted.
export function fold(key, line, more) {
  const isOpen = unfolded.has(key);
  const ontoggle = (event) => {
    if (event.target.open === unfolded.has(key)) return;
    if (event.target.open) unfolded.add(key);
    else unfolded.delete(key);
    redraw();
  };
  return h('details', { key, open: isOpen, ontoggle }, h('summary', null, line), isOpen && more());
}

// The first rows of a list, and a button for more of them.
export function begin(key, rows, few, leftOut = 0) {
  const length = lengths.get(key) ?? few;
  const more = () => {
    lengths.set(key, length * 4);
    redraw();
  };
  const hidden = rows.length - length;
  return [
    rows.slice(0, length),
    hidden > 0 && h('button', { type: 'button', onclick: more }, `Show more (${hidden + leftOut} left)`),
    hidden <= 0 && leftOut > 0 && h('p', { class: 'dim' }, `${leftOut} more not listed.`),
  ];
}

// A table. Columns are [title, class]: `number`, `memory`, or `wide` for what a phone has no room for. A row is [key, ...cells]. A column
// in which nothing stands is left out.
export function table(key, allColumns, allRows, few, leftOut) {
  const isUsed = allColumns.map((_, at) => allRows.some((row) => row[at + 1] !== ''));
  const columns = allColumns.filter((_, at) => isUsed[at]);
  const rows = allRows.map(([id, ...cells]) => [id, ...cells.filter((_, at) => isUsed[at])]);
  const [shown, ...rest] = begin(key, rows, few, leftOut);
  const cell = (tag, more) => (content, at) => h(tag, { class: columns[at][1] ?? null, ...more }, content);
  const head = h(
    'tr',
    null,
    columns.map(([title], at) => cell('th', { scope: 'col' })(title, at)),
  );
  const body = shown.map(([id, ...cells]) => h('tr', { key: id }, cells.map(cell('td'))));
  return [h('table', { key: `${key}-table` }, h('thead', null, head), h('tbody', null, body)), rest];
}

export const section = (title, ...content) => h('section', { key: title }, h('h2', null, title), content);

export const link = (kind, name, shown = name) => h('a', { href: `#${kind}/${encodeURIComponent(name)}` }, shown);

// A state has a mark and a word: its colour says nothing alone.
export const state = (level, ...words) => h('span', { class: `state ${level}` }, words);

// `02:41:07 UTC (2 min ago)`
export const time = (at, now) =>
  h('time', { datetime: new Date(at).toISOString(), title: `${utc(at)}${local(at)}` }, `${timeOfDay(at, now)} (${ago(now - at)})`);

// Why a part of the page is empty.
export function missing(answer) {
  const why = answer?.error ?? (contact.trouble ? 'no data from the node' : null);
  return h('p', { class: 'dim' }, why ? `Not shown: ${why}` : 'Loading');
}
