// The strip of time: the requests of the last hour, and below them failovers, switchovers and settings. A dip and its cause stand one
// above the other.

import { h, missing, room } from './elements.js';
import { author } from './history.js';
import { curve } from './load.js';
import { ago, count, short, span, wasSecondPrimary } from './words.js';

const HOUR = 3_600_000;
const RECORDS_MAX = 5_000;
// A record of a failover gets its last steps a moment later.
const SETTLED = 10_000;
// Marks that are nearer than so many pixels are one.
const MARK = 26;
const LETTER = 6.4;
const LANES = ['failovers', 'switchovers', 'settings'];

let hours = 1;

/** The records of the strip. They are read once; afterwards only those that are new. @returns {import('./node.js').Need} */
export function stripNeed(answers, map, now) {
  const [key, since] = [`strip ${hours}`, Math.max(0, Math.floor(now - hours * HOUR))];
  const after = answers.get(key)?.value?.findLast((record) => record.at < now - SETTLED)?.revision ?? 0;
  const merge = (records, known = []) =>
    [...known.filter(({ revision, at }) => revision <= after && at >= since), ...records].slice(-RECORDS_MAX);
  return {
    key,
    path: `v1/history?since=${since}&after=${after}&count=${RECORDS_MAX}`,
    stamp: map.source.revision,
    merge,
    isKept: true,
  };
}

const electionIn = (changed) => changed.values.find(({ option }) => option?.startsWith('primary of shard '));

function laneOf({ what: { switched, changed } }) {
  if (changed && !electionIn(changed)) return 2;
  if (changed) return electionIn(changed).option.endsWith('(failover)') ? 0 : 1;
  return ['automatic', 'emptied', 'stray'].includes(switched.kind) ? 0 : 1;
}

// The failovers since a time that gave a group or a shard a new primary, the oldest first.
export function failoversSince(answers, since) {
  const records = (answers.get(`strip ${hours}`)?.value ?? []).filter((record) => record.at >= since && laneOf(record) === 0);
  return records.flatMap(({ revision, at, what: { switched, changed } }) => {
    if (changed) return [{ name: electionIn(changed).names[0], revision, at }];
    const { group: name, kind, fault, from, to, 'outage-ms': outage } = switched;
    return fault || !to || kind === 'stray' ? [] : [{ name, revision, at, from, to, outage }];
  });
}

function inWords(lane, records) {
  const [{ what }, { by }] = [records[0], records.at(-1)];
  const isOnlyAuthor = by && records.every((record) => record.by?.operator === by.operator && record.by?.user === by.user);
  const who = isOnlyAuthor && (by.operator || by.user) ? `, ${author({ ...by, reason: '' })}` : '';
  if (lane === 2) {
    if (records.length > 1) return `${count(records.length, 'change')}${who}`;
    const { kind, names, option, before } = what.changed.values[0] ?? { kind: 'change', names: [] };
    return `${names.length === 1 ? names[0] : count(names.length, kind)}: ${option || (before === undefined ? 'added' : 'removed')}${who}`;
  }
  const switches = records.map((record) => record.what.switched ?? { group: record.what.changed.values[0].names[0] });
  const groups = new Set(switches.map(({ group }) => group));
  const subject = groups.size === 1 ? switches[0].group : count(groups.size, 'group');
  if (switches.every(wasSecondPrimary)) return `${subject} had a second primary`;
  if (switches.every(({ kind }) => kind === 'stray')) return `${subject} may have lost writes`;
  const done = switches.filter(({ fault, kind }) => !fault && kind !== 'stray');
  if (done.length === 0) return `${subject} not ${lane === 0 ? 'failed over' : 'moved'}`;
  const longest = Math.max(...done.map((one) => one['outage-ms'] ?? one['promoted-ms'] ?? 0));
  const upTo = done.length > 1 ? 'up to ' : '';
  if (lane === 0) return longest > 0 ? `${subject} unavailable for ${upTo}${span(longest)}` : `${subject} failed over`;
  return `${subject} moved${longest > 0 ? ` in ${upTo}${span(longest)}` : ''}${who}`;
}

function marks(lane, records, { now, width, chosen }) {
  const pixel = (record) => width * Math.min(1, 1 - (now - record.at) / (hours * HOUR));
  const near = [];
  for (const record of records.filter((record) => laneOf(record) === lane && pixel(record) >= 0)) {
    if (near.length > 0 && pixel(record) - pixel(near.at(-1)[0]) < MARK) near.at(-1).push(record);
    else near.push([record]);
  }
  // The words stand left of their mark, as far as there is room; else right of it.
  let free = 0;
  return near.map((some, at) => {
    const [first, last, words, x] = [some[0], some.at(-1), inWords(lane, some), pixel(some[0])];
    const range = first === last ? `${first.revision}` : `${first.revision}-${last.revision}`;
    const needed = words.length * LETTER + MARK / 2;
    const next = at + 1 < near.length ? pixel(near[at + 1][0]) - MARK : width;
    const side = x - free >= needed ? 'left' : next - x >= needed ? 'right' : 'unseen';
    free = x + (side === 'right' ? needed : MARK / 2);
    const properties = {
      key: first.revision,
      href: `#change/${range}`,
      class: range === chosen ? 'chosen' : null,
      title: `${words}, ${first === last ? '' : 'the latest '}${ago(now - last.at)}`,
      style: { left: `${((100 * x) / width).toFixed(2)}%` },
    };
    return h('a', properties, h('span', { class: side }, words));
  });
}

// `chosen`: the revisions that the reader looks at. `redraw` is called when another time is wanted.
export function strip(answers, now, chosen, redraw) {
  const answer = answers.get(`strip ${hours}`);
  const requests = answers.get('v1/load')?.value?.hour['requests-per-second'] ?? [];
  const width = Math.max(100, room.width - (room.outerWidth <= 900 ? 140 : 200));
  const choose = (wanted, text) => {
    const onclick = () => {
      hours = wanted;
      redraw();
    };
    return h('button', { type: 'button', 'aria-pressed': String(hours === wanted), onclick }, text);
  };
  const lane = (name, at) => [
    h('span', { class: 'dim' }, name),
    h('div', { class: `lane lane-${at}` }, marks(at, answer?.value ?? [], { now, width, chosen })),
  ];
  const parts = width < 500 ? 2 : 6;
  const tick = (_, at) =>
    h('span', null, at === parts ? 'now' : hours === 1 ? `${60 - (60 / parts) * at} min ago` : `${24 - (24 / parts) * at} h ago`);
  return [
    h('h2', { class: 'unseen' }, 'Timeline'),
    h('span', { class: 'dim' }, 'requests/s', requests.length > 0 && [h('br'), `0 to ${short(Math.max(...requests))}`]),
    curve(requests, hours * 60),
    ...LANES.flatMap(lane),
    h('span', { class: 'hours' }, choose(1, '1 h'), choose(24, '24 h')),
    h('div', { class: 'ticks dim' }, answer?.error ? missing(answer) : Array.from({ length: parts + 1 }, tick)),
  ];
}
