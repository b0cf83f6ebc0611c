// The tables of the whole fleet.

import { commandLine, commands, copyable, withNode } from './commands.js';
import { begin, fold, h, link, missing, section, state, table, time } from './elements.js';
import { note } from './findings.js';
import { groupTable } from './groups.js';
import { history } from './history.js';
import { joined } from './joined.js';
import { map } from './node.js';
import { proxies } from './proxies.js';
import { redisClusters } from './redis_clusters.js';
import { count, downtime, hostOf, lag, percent, poolSize, size, span, utc } from './words.js';

const ROWS = 10;
const TASKS = [
  ['Add a group:', ['group', 'add', 'NAME', 'HOST:PORT']],
  ['List the nodes:', ['node', 'list']],
  ['Replace a node:', ['node', 'replace', 'ID']],
  ['Add a user (admin, app, agent, run or monitoring):', ['user', 'add', 'NAME', '--role', 'ROLE']],
];

// The groups of a small fleet, for the first screen. Their reasons are among the problems above them.
export function allGroups(answers, now) {
  const groups = answers.get('v1/status')?.value?.['all-groups']?.map((row) => ({ ...row, reason: '' }));
  return groups ? [h('h2', { class: 'unseen' }, 'Groups'), ...groupTable('groups', { groups }, now).flat().filter(Boolean)] : [];
}

export function fleet(answers, now) {
  const status = answers.get('v1/status')?.value;
  if (!status) return [missing(answers.get('v1/status'))];
  // The section on maintenance has more about drains.
  const notes = status.notes.filter((note) => note.kind !== 'drained' || !answers.get('v1/changes')?.value);
  const past = answers.get('v1/history?count=20');
  return [
    notes.length > 0 &&
      section(
        'Notes',
        h(
          'ul',
          { class: 'findings' },
          notes.map((one) => note(status, one)),
        ),
      ),
    work(answers.get('v1/changes'), now),
    (status.pools.length > 0 || !status['all-groups']) && pools(status),
    replicas(status),
    joined(status, now),
    redisClusters(status),
    regions(status),
    zones(status),
    hosts(status),
    proxies(status),
    past?.value?.length > 0 && section('Recent changes and failovers', history(past, now)),
    nodes(status),
    section('Commands', commands(TASKS)),
  ];
}

function work(answer, now) {
  const changes = answer?.value;
  const title = 'Maintenance';
  if (!changes) return answer?.error ? section(title, missing(answer)) : null;
  const { drains, balance, splits = [], groups = [], unused = [], 'redis-clusters': clusters = [] } = changes;
  const wanted = changes['planned-work'];
  const pausedUntil = wanted?.['paused-until'];
  const resume = copyable(commandLine(['maintenance', 'resume']));
  const left = changes['copies-left-ms'];
  const unusedRow = (row) =>
    h(
      'li',
      { key: row.instance },
      link('host', hostOf(row.instance), row.instance),
      ` left ${row.group} `,
      time(row['since-ms'], now),
    );
  const content = [
    wanted === 'off' && h('p', null, 'Maintenance is ', state('warn', 'disabled'), '. Enable it with: ', resume),
    (wanted === 'paused' || pausedUntil) &&
      h('p', null, 'Maintenance is ', state('warn', 'paused'), pausedUntil && ` until ${utc(pausedUntil)}`, '. Resume it with: ', resume),
    left !== undefined && h('p', null, `The full resyncs will take about ${span(left)}.`),
    drains.length > 0 &&
      h(
        'ul',
        { class: 'findings' },
        drains.map((drain) => h('li', { key: drain.host }, link('host', drain.host), ' ', drainProgress(drain, now))),
      ),
    balance && h('p', null, `Rebalancing primaries across hosts: ${balance.left} left to move.`, waits(balance)),
    ...clusters.map((row) => h('p', null, link('group', row.name), `: ${withNode(row.work.join('; '))}.`, waits(row))),
    splits.length > 0 && parting(splits),
    groups.length > 0 && moving(groups),
    unused.length > 0 &&
      fold('unused', `${count(unused.length, 'instance')} no longer in a group and safe to stop`, () =>
        h('ul', null, unused.map(unusedRow)),
      ),
  ].filter(Boolean);
  return content.length > 0 && section(title, content);
}

// How far a drain is.
export function drainProgress(drain, now) {
  const { phase, left, primaries, reason, down } = drain;
  const all = Math.max(primaries, left);
  const text = {
    moving: left > 0 ? `is being drained: ${all - left} of ${count(all, 'primary')} moved` : 'has no primaries left and is being checked',
    ready: 'is ready for reboot',
    returning: down ? `is down: ${count(left, 'primary')} left to move back` : `is getting its primaries back: ${left} left`,
  }[phase];
  const until = drain['until-ms'];
  const end = phase === 'returning' ? '' : until < now ? `, expected back ${span(now - until)} ago` : `, until ${utc(until)}`;
  const undrain = drain['until-undrain'] && phase !== 'returning' ? '; only undrain ends the drain' : '';
  return [text, end, reason && ` (${reason})`, undrain, waits(drain)];
}

export function waits({ waits = [], 'waits-ms': ms }) {
  if (waits.length === 0) return null;
  const isHeld = ms >= 60_000;
  return h(
    'ul',
    null,
    waits.map((why) => h('li', null, state(isHeld ? 'bad' : 'dim', isHeld ? `blocked for ${span(ms)}` : 'waiting'), ' ', withNode(why))),
  );
}

// How far a group is that parts from another one.
export function splitProgress(one) {
  const text = {
    copying: [' is replicating from ', link('group', one.from), ' to take over its share of the keys'],
    following: [' has its keys; proxies are picking up the change'],
    cleaning: [' and ', link('group', one.from), ` are deleting keys they no longer own: ${count(one['keys-seen'] ?? 0, 'key')} scanned`],
  }[one.phase];
  return [one.phase === 'copying' ? one.group : link('group', one.group), text, waits(one)];
}

function parting(splits) {
  const [shown, ...more] = begin('parting', splits, ROWS);
  const row = (one) => h('li', { key: one.group }, splitProgress(one));
  return [h('ul', { class: 'findings' }, shown.map(row)), more];
}

function moving(groups) {
  const copied = (row) => row['total-bytes'] > 0 && `, ${size(row['copied-bytes'] ?? 0)} of ${size(row['total-bytes'])} copied`;
  const row = (one) =>
    h(
      'li',
      { key: one.group },
      link('group', one.group),
      ' ',
      state(one.phase === 'held' ? 'bad' : 'dim', one.phase),
      copied(one),
      waits(one),
    );
  const [shown, ...more] = begin('moving', groups, ROWS);
  return [h('ul', { class: 'findings' }, shown.map(row)), more];
}

const TWO_RATES = h(
  'p',
  { class: 'wide dim' },
  'Requests from proxies are reported by their agents. The load panel measures at the primaries, so it includes direct clients ',
  "and the nodes' probes, but not reads from replicas.",
);

const BY_SERVER = h('p', { class: 'dim' }, 'A group counts once for each of its servers.');

function pools(status) {
  const others = status['without-pool'];
  const all = ['ok', 'one-copy', 'no-primary', 'unknown'].reduce((sum, name) => sum + others[name], 0);
  const rows = status.pools.map((pool) => [
    `pool ${pool.name}`,
    link('pool', pool.name),
    poolSize(pool),
    ...numbers(pool),
    pool.proxies ? `${pool['proxies-following'] ?? 0} of ${pool.proxies}` : '',
    pool['requests-per-second'] ?? '',
  ]);
  if (all > 0)
    rows.unshift([
      'none',
      status.pools.length > 0 ? link('only', 'no-pool', 'not in a pool') : link('find', '', 'all groups'),
      count(all, 'group'),
      ...numbers(others),
      '',
      '',
    ]);
  if (rows.length === 0) return section('Pools', h('p', { class: 'dim' }, 'There are no groups.'));
  const columns = [
    ['Pool'],
    ['Size'],
    ['OK', 'number wide'],
    ['No replica', 'number'],
    ['No primary', 'number'],
    ['Unknown', 'number wide'],
    ['Proxies', 'number'],
    ['Requests/s from proxies', 'number wide'],
  ];
  const sharesGroups = status.pools.some((pool) => pool.groups !== undefined);
  const hasRates = status.pools.some((pool) => pool['requests-per-second'] !== undefined);
  return section('Pools', table('pools', columns, rows, ROWS, status['left-out'].pools), sharesGroups && BY_SERVER, hasRates && TWO_RATES);
}

function numbers(groups) {
  const bad = (name, level) => (groups[name] > 0 ? state(level, groups[name]) : '0');
  return [groups.ok, bad('one-copy', 'warn'), bad('no-primary', 'bad'), bad('unknown', 'warn')];
}

export function memory(row) {
  const [used, limit] = [row['memory-used'], row['memory-limit']];
  if (!limit) return used ? size(used) : '';
  return [
    h('meter', { min: 0, max: 100, high: 90, value: percent(used, limit), 'aria-hidden': 'true' }),
    ` ${percent(used, limit)} %`,
    h('span', { class: 'wide dim' }, ` of ${size(limit)}`),
  ];
}

function regions(status) {
  const rows = (status.regions ?? []).map((region) => [
    `region ${region.name}`,
    region.name ? link('region', region.name) : '(none)',
    region.primaries,
    `${region['in-sync']} of ${region.replicas}`,
    region.furthest === ''
      ? ''
      : [link('group', region.furthest), ` ${size(region['behind-bytes'])}, ${span(region['behind-ms'])}`],
    ready(region),
    region['nodes-up'] < region.nodes ? state('bad', `${region['nodes-up']} of ${region.nodes}`) : region.nodes,
  ]);
  if (rows.length === 0) return null;
  const columns = [
    ['Region'],
    ['Primaries', 'number'],
    ['Replicas in sync', 'number'],
    ['Largest lag', 'wide'],
    ['Can take over'],
    ['Nodes', 'number'],
  ];
  return section('Regions', table('regions', columns, rows, ROWS));
}

function ready(region) {
  const lacking = region['without-replica'] ?? 0;
  const all = region.elsewhere + lacking;
  if (all === 0) return '';
  const text = `${region.ready} of ${count(all, 'group')}`;
  return [state(region.ready < all ? 'warn' : 'good', text), lacking > 0 && `; ${lacking} without a replica there`];
}

function zones(status) {
  const isNamed = status.zones.some((zone) => zone.name !== '');
  if (!isNamed) return null;
  const rows = status.zones.map((zone) => [
    `zone ${zone.name}`,
    zone.name ? link('zone', zone.name) : '(none)',
    zone.hosts,
    zone.down > 0 ? state('bad', zone.down) : '0',
    zone.drained,
    zone.primaries,
    zone.replicas,
    memory(zone),
  ]);
  const columns = [
    ['Zone'],
    ['Hosts', 'number'],
    ['Down', 'number'],
    ['Drained', 'number wide'],
    ['Primaries', 'number'],
    ['Replicas', 'number wide'],
    ['Memory', 'memory'],
  ];
  return section('Zones', table('zones', columns, rows, ROWS));
}

export function hostState(host) {
  if (host['down-ms'] !== null) return state('bad', `down ${downtime(host)}`);
  if (host.drained) return state('warn', 'drained');
  if (host.unknown === host.instances) return state('warn', 'not seen yet');
  return host.down > 0 ? state('bad', `${host.down} down`) : state('good', 'up');
}

export function hostTable(key, hosts, leftOut) {
  const rows = hosts.map((host) => [
    host.host,
    link('host', host.host),
    host.zone,
    hostState(host),
    host.primaries,
    host.replicas,
    memory(host),
  ]);
  const columns = [
    ['Host', 'address'],
    ['Zone', 'wide'],
    ['State'],
    ['Primaries', 'number'],
    ['Replicas', 'number wide'],
    ['Memory', 'memory'],
  ];
  return table(key, columns, rows, ROWS, leftOut);
}

const hosts = (status) => status.hosts.length > 0 && section('Hosts', hostTable('hosts', status.hosts, status['left-out'].hosts));

const REPLICATION = {
  down: ['bad', 'down'],
  disconnected: ['bad', 'disconnected'],
  waiting: ['dim', 'waiting for its primary'],
  syncing: ['warn', 'full resync'],
  unknown: ['warn', 'unknown'],
  streaming: ['good', 'streaming'],
};

function replicas(status) {
  const read = new Set((status.proxies ?? []).flatMap((proxy) => proxy.reads ?? []));
  const isWaiting = (row) => row.state === 'disconnected' && map.suspects.some((one) => one.name === row.group);
  const rows = (status.replicas ?? []).map((row) => [
    `${row.group} ${row.address}`,
    link('host', hostOf(row.address), row.address),
    link('group', row.group),
    lag(row),
    [state(...REPLICATION[isWaiting(row) ? 'waiting' : row.state]), read.has(row.address) && ', in a read pool'],
  ]);
  const columns = [['Replica', 'address'], ['Group'], ['Lag', 'number'], ['State']];
  return rows.length > 0 && section('Replicas by lag', table('replicas', columns, rows, ROWS, status['left-out'].replicas));
}

// A link to the page of another node, if that has one.
const pageOf = ({ id, 'http-address': address }) => (address ? h('a', { href: `//${address}/` }, `node ${id}`) : `node ${id}`);

function nodes(status) {
  const rows = status.nodes.map((node) => [
    node.id,
    node.id === status.node ? `node ${node.id} (this page)` : pageOf(node),
    node.address,
    node.zone,
    node.down
      ? node.drained
        ? state('warn', 'offline: its host is drained')
        : state('bad', 'down')
      : state('good', node.id === status.leader ? 'leader' : 'up'),
  ]);
  return section('Nodes', table('nodes', [['Node'], ['Address'], ['Zone', 'wide'], ['State']], rows, ROWS));
}
