// Where everything stands on the map: regions, their zones, and a box for each host; with the largest cells that fit the window.
//
// The size goes by the window and the number of instances alone, so that no news moves a host.

// With more hosts, a box has those of one network.
const BOXES_MAX = 1_000;
// The distance of cells from each other, in the order in which they are tried: rows with names, then squares.
const NAMED_ROWS = [42, 30, 19];
const STEPS = [24, 18, 14, 11, 9, 7, 6, 5, 4];
// With smaller squares a box has no room for the address.
const LABEL_FROM = 9;
// These follow console.css.
const NAMED_BOX = 190;
const NAMED_CELL = 86;
const REGION_WIDTH = 220;
const WITHOUT_HOSTS = 130;

/**
 * @typedef {{ key: string, hosts: import('./map_model.js').Host[], room: number }} Box
 * @typedef {{ name: string, boxes: Box[] }} Zone
 * @typedef {{ name: string, zones: Zone[], bare: string[] }} Region `bare`: its zones without hosts.
 */

function sortKey(host) {
  if (!host.includes(':')) return host.replace(/\d+/g, (part) => part.padStart(3, '0'));
  return `v6${host.replace(/[\da-f]+/g, (part) => part.padStart(4, '0'))}`;
}

const compare = (one, other) => (one < other ? -1 : Number(one > other));
// Made while the first reply is on its way: the browser loads its tables of languages for it.
const NAMES = new Intl.Collator('en', { numeric: true });
// What has no name comes last.
const byName = (one, other) => !one.name - !other.name || NAMES.compare(one.name, other.name);

/** `others`: the zones of nodes and keepers. @returns {Region[]} */
export function arrange(map, others) {
  const zones = new Map(others.map((name) => [name, new Map()]));
  const isBundled = map.hosts.size > BOXES_MAX;
  for (const host of map.hosts.values()) {
    if (!zones.has(host.zone)) zones.set(host.zone, new Map());
    const [boxes, key] = [zones.get(host.zone), isBundled ? host.host.replace(/[^.:]*$/, '') : host.host];
    if (!boxes.has(key)) boxes.set(key, { key, order: sortKey(key), hosts: [], room: 0 });
    boxes.get(key).hosts.push(host);
    boxes.get(key).room += host.room;
  }
  const regions = new Map();
  for (const zone of [...zones].map(([name, boxes]) => ({ name, boxes: [...boxes.values()] })).sort(byName)) {
    const name = map.regionOf(zone.name);
    if (!regions.has(name)) regions.set(name, { name, zones: [], bare: [] });
    zone.boxes.sort((one, other) => compare(one.order, other.order));
    for (const box of zone.boxes)
      box.hosts.sort((one, other) => one.host.length - other.host.length || compare(one.host, other.host));
    if (zone.boxes.length > 0) regions.get(name).zones.push(zone);
    else regions.get(name).bare.push(zone.name);
  }
  return [...regions.values()].sort(byName);
}

export class Layout {
  constructor(regions, width, step, isNamed) {
    Object.assign(this, { step, isNamed, hasLabels: isNamed || step >= LABEL_FROM });
    const boxes = regions.flatMap((region) => region.zones.flatMap((zone) => zone.boxes));
    const rooms = boxes.map((box) => box.room).sort((one, other) => one - other);
    const longest = boxes.reduce((most, box) => Math.max(most, box.key.length), 0);
    this.usual = Math.max(
      squareColumns(rooms[Math.floor(rooms.length * 0.9)] ?? 1),
      this.hasLabels ? Math.ceil((longest * 6) / step) : 1,
    );
    // Zones with more squares are wider.
    const roomOf = (zone) => zone.boxes.reduce((sum, box) => sum + box.room + 12, 0);
    const most = regions.flatMap((region) => region.zones).reduce((most, zone) => Math.max(most, roomOf(zone)), 1);
    const shares = regions.map((region) => region.zones.map((zone) => (isNamed ? 1 : Math.max(0.5, roomOf(zone) / most))));
    const weights = shares.map(sumOf);
    const rest = width - (WITHOUT_HOSTS + 12) * weights.filter((weight) => weight === 0).length;
    const all = sumOf(weights);
    const isInRow = weights.every((weight) => weight === 0 || (rest * weight) / all >= REGION_WIDTH);
    const column = (weight) => (weight === 0 ? `${WITHOUT_HOSTS}px` : `minmax(0, ${10 * weight}fr)`);
    this.template = isInRow ? weights.map(column).join(' ') : 'minmax(0, 1fr)';
    // For each region: how many zones stand in a row, their columns, and how wide each zone is.
    this.regions = shares.map((zones, at) => {
      const inner = (isInRow && all > 0 ? (rest * weights[at]) / all - 12 : width) - 22;
      const inRow = clamp(Math.floor(inner / (isNamed ? NAMED_BOX + 8 : Math.max(130, this.usual * step + 16))), 1, zones.length);
      const parts = zones.map((share) => (inRow === zones.length ? share / weights[at] : 1 / inRow));
      return { inRow, template: parts.slice(0, inRow).map(column).join(' '), widths: parts.map((part) => inner * part - 8) };
    });
    const heights = regions.map((region, at) => 44 + this.#regionHeight(region, this.regions[at]));
    this.height = isInRow ? Math.max(0, ...heights) : heights.reduce((sum, height) => sum + height + 12, 0);
  }

  // The columns of squares in a box, in a zone of this width.
  columns(box, width) {
    return clamp(Math.max(this.usual, squareColumns(box.room)), 1, Math.floor((width - 8) / this.step));
  }

  // The boxes with names in one row of a zone, and the cells in one row of each.
  named(zone, width) {
    const boxes = clamp(Math.floor((width + 6) / ((this.step > 30 ? 1.4 : 1) * NAMED_BOX + 6)), 1, zone.boxes.length);
    const inner = width / boxes - 14;
    const cells = clamp(Math.floor(inner / (this.step > 20 ? 1.5 * NAMED_CELL : NAMED_CELL)), 2, 6);
    return { boxes, cells, letters: Math.floor((inner / cells - 12) / (this.step > 20 ? 7.6 : 6.5)) };
  }

  #regionHeight(region, { inRow, widths }) {
    return rowsHeight(
      region.zones.map((zone, at) => [1, 26 + this.#zoneHeight(zone, widths[at])]),
      inRow,
    );
  }

  #zoneHeight(zone, width) {
    if (this.isNamed) {
      const { boxes, cells } = this.named(zone, width);
      return rowsHeight(
        zone.boxes.map((box) => [1, 32 + Math.ceil(box.room / cells) * this.step]),
        boxes,
      );
    }
    const size = (box) => {
      const columns = this.columns(box, width);
      return [columns * this.step + 6, Math.ceil(box.room / columns) * this.step + (this.hasLabels ? 19 : 6)];
    };
    return rowsHeight(zone.boxes.map(size), width + 2);
  }
}

const sumOf = (numbers) => numbers.reduce((sum, number) => sum + number, 0);
const clamp = (number, least, most) => Math.max(least, Math.min(number, most));
const squareColumns = (cells) => Math.ceil(Math.sqrt(cells * 1.3));

// The height of things that flow from left to right. Each is [width, height].
function rowsHeight(sizes, width) {
  let [above, row, used] = [0, 0, 0];
  for (const [own, height] of sizes) {
    if (used + own > width) [above, row, used] = [above + row, 0, 0];
    [row, used] = [Math.max(row, height), used + own];
  }
  return above + row;
}

export function fit(regions, width, height) {
  let layout = null;
  for (const [step, isNamed] of [...NAMED_ROWS.map((row) => [row, true]), ...STEPS.map((step) => [step, false])]) {
    layout = new Layout(regions, width, step, isNamed);
    if (layout.height <= height) break;
  }
  return layout;
}
