// One box of the map, with a cell for each instance. Each state has a form of its own: its colour says nothing alone.

import { h } from './elements.js';
import { STATE_WORDS, labelOf, leads } from './map_model.js';
import { count } from './words.js';

const square = (x, y, width, height = width) => `M${x} ${y}h${width}v${height}h${-width}z`;
const inner = (part) => (x, y, size) => {
  const margin = Math.max(0.5, Math.round(size * part) / 2);
  return square(x + margin, y + margin, size - 2 * margin);
};

// The outline of each state in a square at x, y. An inner outline is a hole.
const FORMS = {
  primary: square,
  new: (x, y, size) => square(x, y, size) + inner(0.6)(x, y, size),
  suspect: (x, y, size) => square(x, y, size) + inner(0.35)(x, y, size) + inner(0.7)(x, y, size),
  replica: inner(0.4),
  waiting: inner(0.4),
  bridge: (x, y, size) => `M${x + size / 2} ${y}l${size / 2} ${size / 2}l${-size / 2} ${size / 2}l${-size / 2} ${-size / 2}z`,
  behind: (x, y, size) => `M${x} ${y}l${size} ${size}h${-size}z`,
  down: (x, y, size) => `M${x} ${y}l${size} ${size}m0 ${-size}l${-size} ${size}`,
  lost: (x, y, size) => square(x, y, size) + square(x + size * 0.15, y + size * 0.4, size * 0.7, size * 0.2),
  refusing: (x, y, size) => square(x, y, size) + square(x + size * 0.4, y + size * 0.15, size * 0.2, size * 0.7),
  spare: (x, y, size) => square(x, y + size * 0.4, size, size * 0.2),
  unknown: inner(0.7),
};

// The side of a square, for a distance from one to the next.
export const sideOf = (step) => step - (step > 10 ? 2 : 1);

const form = (state, x, y, size) => (FORMS[state] ?? FORMS.unknown)(x, y, size);

// One path for each state. `formAt` gives the outline of a cell by its state and its number.
function paths(states, formAt) {
  const all = {};
  for (let at = 0; at < states.length; at += 1) all[states[at]] = (all[states[at]] ?? '') + formAt(states[at], at);
  return Object.entries(all).map(([state, d]) => h('path', { class: `is-${state}`, d }));
}

// Places are [state, x, y].
export const forms = (places, size) =>
  paths(
    places.map(([state]) => state),
    (_, at) => form(...places[at], size),
  );

// The outlines in boxes of one step and width, by state and number: most boxes of a large fleet have the same ones.
const grids = new Map();

function formsInGrid(states, step, columns) {
  const key = `${step} ${columns}`;
  if (!grids.has(key)) grids.set(key, {});
  const known = grids.get(key);
  const draw = (state, at) => form(state, (at % columns) * step, Math.floor(at / columns) * step, sideOf(step));
  return paths(states, (state, at) => ((known[state] ??= [])[at] ??= draw(state, at)));
}

export const sign = (state) =>
  h('svg', { class: 'sign', width: 11, height: 11, 'aria-hidden': 'true' }, forms([[state, 0, 0]], 11));

function shortened(text, letters) {
  const all = [...text];
  // Names differ at their ends.
  const end = Math.ceil(letters / 2);
  return all.length <= letters ? text : `${all.slice(0, letters - end - 1).join('')}…${all.slice(-end).join('')}`;
}

function inWords(states) {
  const counts = new Map();
  for (const state of states) counts.set(state, (counts.get(state) ?? 0) + 1);
  return [...counts].map(([state, number]) => `${number} ${STATE_WORDS[state]}`).join(', ');
}

/**
 * @param {import('./map_layout.js').Box} box
 * @param {{ cells: object[], states: string[], step: number, columns: number, letters?: number, hasLabel: boolean,
 *   inFront?: boolean[], isChosen: boolean, isStop: boolean }} look `letters`: cells have names. `isStop`: Tab leads here.
 */
export function drawBox(box, look) {
  const { cells, states, step, columns, letters, inFront } = look;
  const isOne = box.key === box.hosts[0].host;
  const isDown = cells.length > 0 && states.every((state) => state === 'down' || state === 'lost');
  const condition = isOne && box.hosts[0].drained ? 'drained' : isDown ? 'down' : '';
  const label = isOne ? box.key : `${box.key}*`;
  const rows = Math.ceil(box.room / columns);
  const named = (cell, at) => {
    const part = inFront ? (inFront[at] ? ' front' : ' back') : '';
    // Bold letters and a sign take room, and the end of a name must stay.
    const taken = Number(leads(cell)) + Number(['down', 'lost', 'refusing', 'suspect'].includes(states[at]));
    return h('span', { class: `cell is-${states[at]}${part}` }, shortened(labelOf(cell), Math.max(3, letters - taken)));
  };
  const content = letters
    ? h('span', { class: 'cells', style: { '--columns': columns, '--rows': rows } }, cells.map(named))
    : h(
        'svg',
        { class: 'cells', width: columns * step, height: rows * step, 'aria-hidden': 'true' },
        formsInGrid(states, step, columns),
      );
  const properties = {
    key: box.key,
    class: `host ${condition}${look.isChosen ? ' chosen' : ''}${cells.length === 0 ? ' gone' : ''}`,
    href: `#${isOne ? 'host' : 'find'}/${encodeURIComponent(box.key)}`,
    tabindex: look.isStop ? 0 : -1,
    'data-box': box.key,
  };
  const words = `${count(cells.length, 'instance')}: ${inWords(states)}`;
  if (!look.hasLabel) return h('a', { ...properties, 'aria-label': `${label} ${condition}, ${words}` }, content);
  const head = h('span', { class: 'label' }, label, condition && letters > 0 && h('b', null, ` ${condition}`));
  return h('a', { ...properties, 'aria-description': `${condition} ${words}` }, head, content);
}
