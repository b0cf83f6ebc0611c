// Proxies: whether each serves its clients, the servers that it does not route, and the replicas that its read pools use.

import { begin, fold, h, link, section, state, table } from './elements.js';
import { count, hostOf, span } from './words.js';

const ROWS = 10;
// Longer lists in a cell are folded.
const IN_CELL = 3;
// A proxy may take so long to pick up a change.
const BEHIND = 10_000;

// An idle agent reports once a minute, and its proxy may have ended since: only a recent report is shown as good.
const RECENT = 10_000;

const WHY = {
  'no-group': 'belongs to no group',
  'no-replica': 'has no replica to read from',
  'not-applied': 'has not picked up its current address',
};

const behindMs = (pools) => Math.max(0, ...pools.map((pool) => pool['behind-ms']));

// Returns a function that gives `[level, words]` for a proxy. The node decides which proxies are problems.
export function proxyConditions(status) {
  const named = (kind) => new Set(status.problems.filter((one) => one.kind === kind).flatMap((one) => one.names ?? []));
  const [silent, unrouted] = ['proxy-silent', 'proxy-unrouted'].map(named);
  return (proxy, pools = proxy.pools) => {
    if (silent.has(proxy.address)) return ['bad', 'agent unreachable'];
    if (!['runs', 'connected', 'waits'].includes(proxy.state)) return ['bad', proxy.state];
    if (unrouted.has(proxy.address)) return ['bad', 'requests fail'];
    const behind = behindMs(pools);
    if (behind === 0) return ['good', proxy.state];
    return [behind > BEHIND ? 'bad' : 'warn', `${proxy.state}, outdated for ${span(behind)}`];
  };
}

// The state of a proxy with an agent is that of its last report.
function reportedState(proxy, [level, words]) {
  if (proxy.state === 'connected') return state(level, words);
  const age = proxy['silent-ms'];
  return [state(level === 'good' && age > RECENT ? 'dim' : level, words), h('span', { class: 'dim' }, `, reported ${span(age)} ago`)];
}

function inCell(key, noun, items) {
  const lines = (some) => some.map((item) => h('div', null, item));
  if (items.length <= IN_CELL) return items.length > 0 ? lines(items) : '';
  return fold(key, count(items.length, noun), () => {
    const [shown, ...more] = begin(key, items, ROWS);
    return [lines(shown), more];
  });
}

// The last cells of a proxy's row, in both tables.
const ROUTE_COLUMNS = [['Not routed'], ['Read replicas', 'wide']];
function routes({ address, unrouted = [], reads = [] }) {
  const server = (one) => [
    one.fails ? state('bad', one.server) : h('b', null, one.server),
    one.address && ` (${one.address})`,
    ` ${WHY[one.why] ?? one.why}`,
    one.fails && ': requests fail',
  ];
  const replica = (at) => link('host', hostOf(at), at);
  return [inCell(`unrouted ${address}`, 'server', unrouted.map(server)), inCell(`reads ${address}`, 'replica', reads.map(replica))];
}

export function proxies(status) {
  if (!status.proxies)
    return section(
      'Proxies',
      h('p', { class: 'dim' }, 'Not shown: the leader has not replied, or this user lacks the permission +cfg|proxies.'),
    );
  if (status.proxies.length === 0) return section('Proxies', h('p', { class: 'dim' }, 'No known proxies.'));
  const condition = proxyConditions(status);
  const version = (pool) => [link('pool', pool.name), pool.version > 0 && ` ${pool.version}`, ' '];
  const rows = status.proxies.map((proxy) => [
    `${proxy.address} ${proxy.node}`,
    proxy.address,
    proxy.kind,
    proxy.pools.map(version),
    reportedState(proxy, condition(proxy)),
    ...routes(proxy),
  ]);
  const columns = [['Proxy', 'address'], ['Kind', 'wide'], ['Pool versions'], ['State']];
  return section('Proxies', table('proxies', [...columns, ...ROUTE_COLUMNS], rows, ROWS));
}

export function proxiesOfPool(status, name) {
  if (!status?.proxies) return null;
  const condition = proxyConditions(status);
  const row = (proxy) => (own) => [
    `${proxy.address} ${proxy.node}`,
    proxy.address,
    own.version || '',
    own['requests-per-second'] ?? '',
    reportedState(proxy, condition(proxy, [own])),
    ...routes(proxy),
  ];
  const rows = status.proxies.flatMap((proxy) => proxy.pools.filter((own) => own.name === name).map(row(proxy)));
  const columns = [['Proxy', 'address'], ['Version', 'number wide'], ['Requests/s sent', 'number'], ['State']];
  return rows.length > 0 && section('Proxies', table('pool-proxies', [...columns, ...ROUTE_COLUMNS], rows, 4 * ROWS));
}
