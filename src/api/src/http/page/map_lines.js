// The lines above the map: what moves or has just moved, and who copies whom.

import { h } from './elements.js';
import { leads } from './map_model.js';
import { address, count } from './words.js';

// More moves between two regions are one arrow. More than so many other ones are an arrow for each pair of hosts, or of zones.
const BETWEEN_REGIONS = 12;
const ARROWS_MAX = 16;

/** @typedef {{ x: number, y: number, width: number, height: number }} Area */

const middle = (area) => [area.x + area.width / 2, area.y + area.height / 2];

// The point where a line from the middle of an area to a point leaves it.
function edge(area, [x, y]) {
  const [ownX, ownY] = middle(area);
  const part = Math.min(1, (area.width / 2 + 1) / Math.abs(x - ownX), (area.height / 2 + 1) / Math.abs(y - ownY));
  return [ownX + (x - ownX) * part, ownY + (y - ownY) * part];
}

// The end of a cell with a name that is nearer to another area: lines stay out of the names.
function endOf(area, other) {
  if (area.width < 2 * area.height) return area;
  const isLeft = middle(other)[0] < area.x;
  return { x: isLeft ? area.x : area.x + area.width - 4, y: middle(area)[1] - 2, width: 4, height: 4 };
}

function arrow(source, target, kinds, text) {
  if (!source || !target) return null;
  const [from, to] = [endOf(source, target), endOf(target, source)];
  const [[fromX, fromY], [toX, toY]] = [middle(from), middle(to)];
  const length = Math.hypot(toX - fromX, toY - fromY) || 1;
  // Neighbours get a high bow: a short straight line would hide below its own head.
  const bow = Math.min(60, Math.max(length * 0.14, 14)) / length;
  const side = (toX === fromX ? toY > fromY : toX > fromX) ? 1 : -1;
  const bend = [(fromX + toX) / 2 + side * (toY - fromY) * bow, (fromY + toY) / 2 - side * (toX - fromX) * bow];
  const [start, end] = [edge(from, bend), edge(to, bend)];
  const angle = Math.atan2(end[1] - bend[1], end[0] - bend[0]);
  const barb = (turn) => [end[0] - 9 * Math.cos(angle + turn), end[1] - 9 * Math.sin(angle + turn)];
  const top = [0, 1].map((axis) => (start[axis] + 2 * bend[axis] + end[axis]) / 4);
  return h(
    'g',
    { class: kinds },
    h('path', { class: 'line', 'clip-path': 'url(#around-names)', d: `M${start}Q${bend} ${end}` }),
    h('path', { class: 'head', d: `M${end}L${barb(0.42)}L${barb(-0.42)}z` }),
    text && h('text', { x: top[0], y: top[1] }, text),
  );
}

// The whole map with a hole for each name: lines pass behind names.
export function aroundNames(names) {
  const hole = ({ x, y, width, height }) => `M${x - 1} ${y}h${width + 2}v${height}h${-width - 2}z`;
  const d = `M-1e4 -1e4H1e5V1e5H-1e4z${names.map(hole).join('')}`;
  return h('clipPath', { key: 'clip', id: 'around-names' }, h('path', { d, 'clip-rule': 'evenodd' }));
}

function grouped(moves, keyOf) {
  const groups = new Map();
  for (const move of moves) {
    const key = JSON.stringify([move.kind, keyOf(move.from), keyOf(move.to)]);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(move);
  }
  return [...groups.values()];
}

// `areas` finds a cell, a host, a zone, a region or a keeper on the screen.
export function traces(map, moves, areas) {
  const zone = ({ ip }) => map.hosts.get(ip)?.zone ?? '';
  const region = (at) => map.regionOf(zone(at));
  const draw = (areaOf) => (some) => {
    const [{ from, to, kind }] = some;
    const kinds = `${kind}${some.some((move) => move.running) ? ' running' : ''}`;
    if (some.length === 1) return arrow(areas.cell(from) ?? areas.host(from.ip), areas.cell(to) ?? areas.host(to.ip), kinds);
    const noun = { split: 'split', slots: 'migration' }[kind] ?? 'primary';
    return arrow(areaOf(from), areaOf(to), `${kinds} many`, count(some.length, noun));
  };
  const byRegions = grouped(moves, region);
  const isBundle = (some) => some.length > BETWEEN_REGIONS && region(some[0].from) !== region(some[0].to);
  const rest = byRegions.filter((some) => !isBundle(some)).flat();
  const point = (area) => area && { x: middle(area)[0] - 20, y: middle(area)[1] - 20, width: 40, height: 40 };
  const ways = [
    [address, (at) => areas.cell(at)],
    [({ ip }) => ip, ({ ip }) => areas.host(ip)],
    [zone, (at) => point(areas.zone(zone(at)))],
  ];
  const [keyOf, areaOf] = ways.find(([keyOf]) => grouped(rest, keyOf).length <= ARROWS_MAX) ?? ways.at(-1);
  return [byRegions.filter(isBundle).map(draw((at) => point(areas.region(region(at))))), grouped(rest, keyOf).map(draw(areaOf))];
}

// From the source of each cell of one group, or one Redis Cluster, to that cell.
export function copies(cells, areas) {
  const primaryOf = (cell) => cells.find((other) => leads(other) && other.links.shard === cell.links.shard);
  const replicas = cells.filter((cell) => ['replica', 'bridge', 'behind'].includes(cell.state));
  const lines = replicas.map((cell) => {
    const source = cell.links.copies ?? primaryOf(cell);
    const from = source && (areas.cell(source) ?? areas.keeper(source));
    return arrow(from, areas.cell(cell), cell.state === 'behind' ? 'copies cut' : 'copies');
  });
  const keeper = replicas.map((cell) => cell.links.copies).find((source) => source && areas.keeper(source));
  const feeder = keeper && (cells.find((cell) => cell.links.feeds) ?? cells.find(leads));
  return [lines, feeder && arrow(areas.cell(feeder), areas.keeper(keeper), 'copies')];
}
