// One group, one host, one pool, and what a search finds.

import { commands, withNode } from './commands.js';
import { h, link, missing, section, state, table } from './elements.js';
import { hostTable, memory } from './fleet.js';
import { groupTable, health, isSuspect, lastSwitch } from './groups.js';
import { history, timeline } from './history.js';
import { proxiesOfPool } from './proxies.js';
import { redisCluster } from './redis_clusters.js';
import { downtime, hostOf, lag, poolSize } from './words.js';

// So many of the changes at one mark of the strip are read.
export const CHANGES_MAX = 500;

// The paths about one thing. Its name is in the query: browsers and proxies change paths in which it has dots or a slash.
const path = (kind, option) => (name) => `v1/${kind}?${option}=${encodeURIComponent(name)}`;
export const about = {
  group: path('status', 'group'),
  past: (name) => `${path('history', 'object')(name)}&count=50`,
  host: path('hosts', 'host'),
  pool: path('pools', 'pool'),
  text: path('find', 'text'),
  load: (kind, name) => (kind === 'fleet' ? 'v1/load' : path('load', kind)(name)),
  changes: (range) => {
    const [first, last = first] = range.split('-').map(Number);
    return `v1/history?after=${Math.max(0, first - 1)}&before=${last + 1}&count=${CHANGES_MAX}`;
  },
  state: (state) => `v1/groups/${encodeURIComponent(state)}`,
};

const ROWS = 40;

export const title = (kind, name, ...more) => h('h2', { class: 'title' }, `${kind} `, h('b', null, name), more);

// For each daily task: its words, its command, and what follows the name of the group.
const TASKS = [
  ['Add a replica:', ['replica', 'add'], 'HOST:PORT'],
  ['Remove a replica:', ['replica', 'remove'], 'HOST:PORT'],
  ['Change a setting:', ['group', 'set'], 'KEY=VALUE'],
  ['Pause automatic failover:', ['group', 'pause']],
  ['Resume it:', ['group', 'resume']],
];

export function group(answers, now, name) {
  const answer = answers.get(about.group(name));
  const one = answer?.value;
  if (!one) return [title('Group', name), missing(answer)];
  // Groups and Redis Clusters share their names.
  if (one['redis-cluster']) return redisCluster(one, answers.get(about.past(name)), now);
  const servers = one.servers.map((row) =>
    h('li', { key: `${row.pool} ${row.server}` }, row.server, ' of pool ', link('pool', row.pool)),
  );
  const past = answers.get(about.past(name));
  const problems = one.problems.filter(({ text }) => !one.reason || !text.endsWith(one.reason));
  const warnings = one.warnings.filter((warning) => !problems.some(({ text }) => text.includes(warning)));
  const switches = past?.value?.filter((record) => record.what.switched).reverse() ?? [];
  const changes = past?.value ? { value: past.value.filter((record) => record.what.changed) } : past;
  return [
    title('Group', name, ' ', health(one)),
    one.reason && h('p', null, withNode(one.reason)),
    problems.map(({ what, text }) => h('p', { key: `${what} ${text}` }, h('b', { class: 'mark' }, '!'), ` ${what} ${withNode(text)}`)),
    (one.notes ?? []).map((text) => h('p', { key: text }, withNode(text))),
    warnings.map((text) => h('p', { key: text }, h('b', { class: 'mark' }, '!'), ` ${withNode(text)}`)),
    section('Instances', instances(one.instances.map((row) => [row.address, row]))),
    section(
      'Failover',
      h(
        'ul',
        null,
        (one.explained ?? []).map((line) => h('li', null, withNode(line))),
      ),
    ),
    section(
      'Recent failovers',
      past?.value
        ? switches.length > 0
          ? switches.map((record) => timeline(record, now))
          : h('p', { class: 'dim' }, 'None recorded.')
        : (lastSwitch(one, now) ?? missing(past)),
    ),
    section('Pools', servers.length > 0 ? h('ul', null, servers) : h('p', { class: 'dim' }, 'No pool uses it.')),
    section('Changes', history(changes, now, name)),
    section('Commands', commands(TASKS.map(([words, command, ...more]) => [words, command, name, ...more]))),
  ];
}

const ANSWERS = {
  up: ['good', 'up'],
  refuses: ['warn', 'rejects the credentials or has too many clients'],
  unknown: ['warn', 'not seen yet'],
};

// A phone gives each part of a cell a line.
const part = (...content) => h('span', { class: 'part' }, content);

// Rows are [key, instance, group]: the group only where they are of several.
function instances(rows) {
  const hasGroups = rows.some(([, , group]) => group);
  const behind = (row) => {
    if (row['behind-bytes'] === null) return '';
    if (row.state === 'up' && !row.follows) return `not streaming, lag ${lag(row)}`;
    return row['behind-bytes'] > 0 ? `lag ${lag(row)}` : row.state === 'up' && 'in sync';
  };
  const fit = (row) => {
    if (row['is-primary'] || row.state !== 'up') return null;
    return row.unfit ? part(state('warn', 'ineligible for promotion'), ` ${withNode(row.unfit)}`) : part('eligible for promotion');
  };
  const reachability = (row) => {
    if (row.state === 'down') return state('bad', `down for ${downtime(row)}`);
    if (isSuspect(row.address)) return state('warn', 'not replying');
    return row['is-out-of-service'] ? state('bad', 'not serving') : state(...ANSWERS[row.state]);
  };
  const cells = ([key, row, group]) => [
    key,
    [
      group && part(link('group', group)),
      part(link('host', hostOf(row.address), row.address)),
      row['host-name'] && part(row['host-name']),
      part(
        row['is-primary'] ? h('b', null, 'primary') : row['is-bridge'] ? 'bridge' : 'replica',
        !group && row.zone && ` in zone ${row.zone}`,
      ),
    ],
    [
      part(reachability(row)),
      behind(row) && part(behind(row)),
      fit(row),
      row['last-error'] && part(h('span', { class: 'dim' }, `last error: ${row['last-error']}`)),
    ],
    row.state === 'up' ? memory(row) : '',
    row.state === 'up' ? (row.keys ?? '') : '',
    row.version,
  ];
  return table(
    hasGroups ? 'host-instances' : 'instances',
    [['Instance', 'address'], ['State'], ['Memory', 'memory'], ['Keys', 'number wide'], ['Redis', 'wide']],
    rows.map(cells),
    ROWS,
  );
}

export function host(answers, now, name) {
  const row = answers.get('v1/status')?.value?.hosts.find((one) => one.host === name);
  const answer = answers.get(about.host(name));
  const list = answer?.value;
  const rows = (list?.groups ?? []).flatMap((group) => group.instances.map((one) => [one.address, one, group.name]));
  rows.sort(([, one], [, other]) => other['is-primary'] - one['is-primary']);
  return [
    title('Host', name),
    row && hostTable('host', [row]),
    section(
      'Instances',
      list ? (rows.length > 0 ? instances(rows) : h('p', { class: 'dim' }, 'No known instances on this host.')) : missing(answer),
    ),
    section('Recent changes and failovers', history(answers.get(about.past(name)), now)),
  ];
}

export function pool(answers, now, name) {
  const answer = answers.get(about.pool(name));
  return [
    title('Pool', name),
    section('Groups', answer?.value ? groupTable('pool', answer.value, now) : missing(answer)),
    proxiesOfPool(answers.get('v1/status')?.value, name),
  ];
}

// The hosts of a zone or a region.
export function place(kind, answers, name, zones) {
  const hosts = answers.get('v1/status')?.value?.hosts.filter((row) => zones.includes(row.zone)) ?? [];
  return [title(kind, name), section('Hosts', hosts.length > 0 ? hostTable('place', hosts) : h('p', { class: 'dim' }, 'None.'))];
}

export function change(answers, now, range) {
  return [title('Change', range), history(answers.get(about.changes(range)), now)];
}

export const STATES = {
  'no-primary': 'without a primary',
  'one-copy': 'without a healthy replica',
  unknown: 'in an unknown state',
  'no-pool': 'not in a pool',
};

// Lists of groups by how they are.
const states = h(
  'p',
  null,
  'Groups ',
  Object.entries(STATES).map(([state, text], at) => [at > 0 && ', ', link('only', state, text)]),
);

export function only(answers, now, state) {
  const answer = answers.get(about.state(state));
  const rows = answer?.value;
  return [
    title('Groups', STATES[state] ?? state),
    rows ? (rows.groups.length > 0 ? groupTable('only', rows, now) : h('p', { class: 'dim' }, 'None.')) : missing(answer),
  ];
}

// What the search has found, as [kind, name, servers]; null while the node has not answered.
export function matches(answers, text) {
  const groups = answers.get(about.text(text))?.value?.groups;
  const status = answers.get('v1/status')?.value;
  if (!groups || !status) return null;
  const has = (name) => name.toLowerCase().includes(text.toLowerCase());
  return [
    ...status.pools.filter((row) => has(row.name)).map((row) => ['pool', row.name]),
    ...status.hosts.filter((row) => has(row.host)).map((row) => ['host', row.host]),
    ...status.zones.filter((row) => row.name && has(row.name)).map((row) => ['zone', row.name]),
    ...(status.regions ?? []).filter((row) => row.name && has(row.name)).map((row) => ['region', row.name]),
    ...(status['redis-clusters'] ?? []).filter((row) => has(row.name)).map((row) => ['group', row.name]),
    ...groups.map((row) => ['group', row.name, row.servers]),
  ];
}

export function find(answers, now, text) {
  const answer = answers.get(about.text(text));
  const status = answers.get('v1/status')?.value;
  const has = (name) => text !== '' && name.toLowerCase().includes(text.toLowerCase());
  const pools = status?.pools.filter((row) => has(row.name)) ?? [];
  const hosts = status?.hosts.filter((row) => has(row.host)) ?? [];
  return [
    title(text ? 'Results for' : 'All groups', text),
    !text && states,
    pools.length > 0 &&
      section(
        'Pools',
        h(
          'ul',
          null,
          pools.map((row) => h('li', { key: row.name }, link('pool', row.name), ` ${poolSize(row)}`)),
        ),
      ),
    hosts.length > 0 && section('Hosts', hostTable('found-hosts', hosts)),
    section(
      'Groups',
      answer?.value
        ? answer.value.groups.length > 0
          ? groupTable('found', answer.value, now)
          : h('p', { class: 'dim' }, 'None.')
        : missing(answer),
    ),
  ];
}
