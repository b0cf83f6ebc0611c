// Requests, clients and memory as numbers, curves and bars.

import { h, link, missing } from './elements.js';
import { percent, short, size } from './words.js';

const MINUTES = 60;
const FULL_PERCENT = 90;

const usedPercent = (load) => percent(load['memory-used'], load['memory-limit']);

// `56 %`, or the bytes without a limit.
export const fullness = (load) => (load['memory-limit'] > 0 ? `${usedPercent(load)} %` : size(load['memory-used']));

// The last hour, from 0 up. Each minute is a point in its middle.
export function curve(values, minutes = MINUTES) {
  const most = Math.max(1, ...values);
  const y = (value) => (100 - (96 * value) / most).toFixed(1);
  const start = minutes - values.length;
  const points = values.map((value, at) => `L${start + at + 0.5} ${y(value)}`).join('');
  const line = values.length > 0 && `M${start} ${y(values[0])}${points}H${minutes}`;
  return h(
    'svg',
    { class: 'curve', viewBox: `0 0 ${minutes} 100`, preserveAspectRatio: 'none', 'aria-hidden': 'true' },
    line && [h('path', { class: 'area', d: `${line}V100H${start}z` }), h('path', { class: 'line', d: line })],
  );
}

// The minutes that a small curve shows: those since the start of the node.
const known = (values) => curve(values, Math.max(1, values.length));

function meter(load, fullest) {
  if (!load['memory-limit']) return null;
  const isFull = usedPercent(fullest ?? load) >= FULL_PERCENT;
  const part = (kind, of) => h('i', { class: kind, style: { width: `${Math.min(100, usedPercent(of))}%` } });
  return h('span', { class: isFull ? 'meter full' : 'meter' }, part('used', load), fullest && part('most', fullest));
}

export function numbers(answer) {
  const load = answer?.value;
  if (!load) return missing(answer);
  const minutes = load.hour.clients.length;
  const one = (name, text, values, shown) => {
    const range = minutes > 0 ? `minute means: ${shown(Math.min(...values))} to ${shown(Math.max(...values))} in ${minutes} min` : null;
    return h(
      'div',
      { title: range },
      h('dt', null, name),
      h('dd', null, text, known(values), h('span', { class: 'unseen' }, range)),
    );
  };
  return h(
    'dl',
    { class: 'load' },
    one('requests/s', short(load['requests-per-second']), load.hour['requests-per-second'], short),
    one('clients', short(load.clients), load.hour.clients, short),
    one('memory', fullness(load), load.hour['memory-used'], size),
  );
}

export const rows = (title, items) => items.length > 0 && [h('h3', null, title), h('ul', { class: 'rows' }, items)];

const dim = (text) => h('span', { class: 'dim' }, text);
const requests = (load) => `${short(load['requests-per-second'])}/s`;

export const poolRows = (pools) =>
  rows(
    'Pools: requests at the primaries, memory, fullest server',
    pools.map(({ fullest, ...pool }) =>
      h(
        'li',
        { key: pool.name, class: 'pool' },
        link('pool', pool.name),
        known(pool.requests),
        dim(requests(pool)),
        meter(pool, fullest) ?? dim(fullness(pool)),
        fullest &&
          h('span', null, link('group', fullest.name, fullest.server), ' ', h('span', { class: 'number' }, fullness(fullest))),
      ),
    ),
  );

export const namedRows = (title, kind, all) =>
  rows(
    title,
    all.map((one) =>
      h(
        'li',
        { key: one.name, class: 'ranked' },
        link(kind, one.name, one.server),
        dim(requests(one)),
        meter(one),
        dim(fullness(one)),
      ),
    ),
  );

// A bar for each server of a pool, the fullest first.
export function sizes(servers) {
  const hasLimits = servers.every((server) => server['memory-limit'] > 0);
  const most = Math.max(1, ...servers.map((server) => server['memory-used']));
  const height = (server) => Math.min(100, hasLimits ? usedPercent(server) : percent(server['memory-used'], most));
  const bar = (server, at) => `M${at + 0.1} 100v${-height(server)}h0.8V100z`;
  const some = (isFull) =>
    servers.map((server, at) => ((hasLimits && height(server) >= FULL_PERCENT) === isFull ? bar(server, at) : ''));
  const properties = {
    class: 'sizes',
    viewBox: `0 0 ${Math.max(8, servers.length)} 100`,
    preserveAspectRatio: 'none',
    'aria-hidden': 'true',
  };
  return [
    h('h3', null, hasLimits ? 'Servers by size, relative to maxmemory' : 'Servers by size'),
    h(
      'svg',
      properties,
      h('path', { class: 'used', d: some(false).join('') }),
      h('path', { class: 'full', d: some(true).join('') }),
    ),
  ];
}
