// Mouse and keyboard on the map. The map is one stop of Tab; arrows go from host to host.

import { h, update } from './elements.js';
import { boxAt, pointer } from './map.js';
import { STATE_WORDS, labelOf } from './map_model.js';
import { address } from './words.js';

// A finger hits no smaller cell: it opens the host.
const TOUCHED_FROM = 18;
const ARROWS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };

const [places, tip] = ['places', 'tip'].map((id) => document.getElementById(id));

// The box below the mouse, and the place of the cell in it; -1 for none.
function pointedAt(event) {
  const element = event.target.closest('[data-box]');
  const placed = element && boxAt(element.dataset.box);
  if (!placed) return {};
  const [{ step, columns, letters, cells }, content] = [placed.look, element.lastChild];
  if (letters) return { placed, place: [...content.children].indexOf(event.target) };
  const corner = content.getBoundingClientRect();
  const [column, row] = [event.clientX - corner.x, event.clientY - corner.y].map((distance) => Math.floor(distance / step));
  const place = row * columns + column;
  return { placed, place: column >= 0 && column < columns && row >= 0 && place < cells.length ? place : -1 };
}

function showTip(words, x, y) {
  tip.hidden = !words;
  if (!words) return;
  update(tip, [h('span', null, words)]);
  const left = Math.max(0, Math.min(x + 14, document.documentElement.clientWidth - tip.offsetWidth - 4));
  tip.style.transform = `translate(${left}px, ${y + 18}px)`;
}

// The next box in a direction: the nearest one, and rather straight ahead than to the side.
function neighbour(element, [right, down]) {
  const middle = (one) => {
    const { x, y, width, height } = one.getBoundingClientRect();
    return [x + width / 2, y + height / 2];
  };
  const [x, y] = middle(element);
  let best = { distance: Infinity };
  for (const other of places.querySelectorAll('[data-box]:not(.gone)')) {
    const [otherX, otherY] = middle(other);
    const ahead = (otherX - x) * right + (otherY - y) * down;
    const distance = ahead + 4 * Math.abs((otherX - x) * down + (otherY - y) * right);
    if (ahead > 2 && distance < best.distance) best = { distance, other };
  }
  return best.other;
}

export function listen(drawMap) {
  const point = (cell) => {
    if (cell === pointer.cell) return;
    pointer.cell = cell;
    drawMap();
  };
  const leave = () => {
    showTip(null);
    point(null);
  };
  places.addEventListener('pointermove', (event) => {
    if (event.pointerType === 'touch') return;
    const { placed, place } = pointedAt(event);
    const cell = placed?.look.cells[place] ?? null;
    const words = cell && [h('b', null, labelOf(cell)), ` ${STATE_WORDS[placed.look.states[place]]}, ${address(cell)}`];
    showTip(words ?? placed?.box.key, event.clientX, event.clientY);
    point(cell);
  });
  places.addEventListener('pointerleave', leave);
  places.addEventListener('focusout', () => showTip(null));
  places.addEventListener('click', (event) => {
    const { placed, place } = event.detail > 0 ? pointedAt(event) : {};
    const cell = placed?.look.cells[place];
    if (!cell || event.ctrlKey || event.metaKey || (event.pointerType === 'touch' && placed.look.step < TOUCHED_FROM)) return;
    event.preventDefault();
    location.hash = `#group/${encodeURIComponent(cell.name)}`;
  });
  places.addEventListener('keydown', (event) => {
    const direction = event.target.dataset.box !== undefined && !event.altKey && ARROWS[event.key];
    if (!direction) return;
    event.preventDefault();
    const next = neighbour(event.target, direction);
    if (!next) return;
    pointer.stop = next.dataset.box;
    drawMap();
    next.focus();
    const { x, bottom } = next.getBoundingClientRect();
    showTip(next.ariaLabel, x - 14, bottom - 14);
  });
}
