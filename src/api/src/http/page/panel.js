// Beside the map: the load and a summary of what is chosen. The tables below have the rest.

import { commandLine, copyable, withNode } from './commands.js';
import { CHANGES_MAX, STATES, about, matches, title } from './details.js';
import { begin, h, link, missing, time } from './elements.js';
import { health } from './groups.js';
import { author, changed, history, timeline } from './history.js';
import { countdown } from './incidents.js';
import { namedRows, numbers, poolRows, rows, sizes } from './load.js';
import { sign } from './map_cells.js';
import { STATE_WORDS, labelOf, leads } from './map_model.js';
import { reboot } from './reboot.js';
import { address, count, serverNames, span } from './words.js';

const ROWS = 12;
const STORIES = 3;

/** @typedef {{ answers: Map<string, object>, map: import('./map_model.js').FleetMap, now: number, name: string }} Scene */

const dim = (...text) => h('span', { class: 'dim' }, text);

function head(kind, name, ...more) {
  const toTables = () => document.getElementById('tables').scrollIntoView();
  const ways = h(
    'p',
    { class: 'ways' },
    h('a', { href: '#' }, '← Fleet'),
    h('button', { type: 'button', onclick: toTables }, 'Details ↓'),
  );
  return [ways, title(kind, name, more)];
}

function firstRows(heading, key, all, row) {
  const [shown, ...more] = begin(key, all, ROWS);
  return [rows(heading, shown.map(row)), more];
}

function typed(answers, heading, command, ...names) {
  const status = answers.get('v1/status')?.value;
  return status && [h('h3', null, heading), h('p', null, copyable(commandLine(command, names)))];
}

const primariesFirst = (cells) =>
  [...cells].sort((one, other) => (one.links.shard ?? 0) - (other.links.shard ?? 0) || leads(other) - leads(one));

/** @param {Scene} scene */
function fleet({ answers, map }) {
  if (map.instances === 0)
    return [h('h2', { class: 'title' }, h('b', null, 'No groups yet')), typed(answers, 'Add one', ['group', 'add', 'NAME', 'HOST:PORT'])];
  const answer = answers.get(about.load('fleet'));
  const { pools = [], groups = [], hosts = [] } = answer?.value ?? {};
  return [
    h('h2', { class: 'title' }, h('b', null, 'Load'), ' ', dim('now and over the last hour')),
    numbers(answer),
    poolRows(pools),
    namedRows('Busiest groups', 'group', groups),
    namedRows('Fullest hosts', 'host', hosts),
  ];
}

function group({ answers, map, now, name }) {
  const answer = answers.get(about.group(name));
  const one = answer?.value;
  const isCluster = Boolean(one?.['redis-cluster']);
  const row = (cell) => {
    const [zone, { shard, copies }] = [map.hosts.get(cell.ip).zone, cell.links];
    const words = [
      STATE_WORDS[map.stateOf(cell)],
      shard !== undefined && `shard ${shard}`,
      zone && `zone ${zone}`,
      copies && `replicates from ${address(copies)}`,
    ];
    return h(
      'li',
      { key: address(cell) },
      sign(map.stateOf(cell)),
      link('host', cell.ip, address(cell)),
      dim(words.filter(Boolean).join(', ')),
    );
  };
  const servers = one?.servers ?? [];
  const past = answers.get(about.past(name))?.value?.slice(-3) ?? [];
  const suspects = map.suspects.filter((suspect) => suspect.name === name);
  return [
    head(isCluster ? 'Redis Cluster' : 'Group', name, ' ', one && !isCluster && health(one)),
    suspects.length > 0 && h('p', null, 'Without a reply: ', countdown(suspects, now)),
    one?.reason && h('p', null, withNode(one.reason)),
    servers.slice(0, 2).map((server) => h('p', { class: 'dim' }, `server ${server.server} of pool `, link('pool', server.pool))),
    servers.length > 2 && h('p', { class: 'dim' }, `and ${count(servers.length - 2, 'more server')}`),
    numbers(answers.get(about.load('group', name))),
    firstRows('Instances', 'panel-group', primariesFirst(map.cellsOf(new Set([name]))), row),
    past.length > 0 && [h('h3', null, 'Recent events'), history({ value: past }, now, name)],
    typed(answers, 'On the command line', ['status'], name),
  ];
}

function host({ answers, map, now, name }) {
  const one = map.hosts.get(name);
  const row = (cell) =>
    h(
      'li',
      { key: `${cell.port} ${cell.name}` },
      sign(map.stateOf(cell)),
      link('group', cell.name, labelOf(cell)),
      dim(`${STATE_WORDS[map.stateOf(cell)]}, port ${cell.port}`),
    );
  return [
    head('Host', name, ' ', one?.drained && dim('drained')),
    one?.zone && h('p', { class: 'dim' }, 'in zone ', link('zone', one.zone)),
    h('h3', null, 'Can it be rebooted?'),
    reboot(name, now),
    numbers(answers.get(about.load('host', name))),
    firstRows('Instances', 'panel-host', one?.cells ?? [], row),
  ];
}

function pool({ answers, name }) {
  const answer = answers.get(about.load('pool', name));
  const { groups = [], uneven } = answer?.value ?? {};
  const [shown, ...more] = begin('panel-pool', groups, ROWS);
  // The load has only the first of the servers that share a group.
  const servers = new Map(answers.get(about.pool(name))?.value?.groups.map((row) => [row.name, row.servers]));
  const named = (row) => ({ ...row, server: serverNames(servers.get(row.name) ?? [row.server]) });
  return [
    head('Pool', name),
    h('p', { class: 'dim' }, 'Measured at its primaries, for all clients'),
    numbers(answer),
    uneven && h('p', null, h('b', null, withNode(uneven))),
    groups.length > 0 && sizes(groups),
    namedRows('Servers', 'group', shown.map(named)),
    more,
  ];
}

const place =
  (word) =>
  ({ answers, name }) => {
    const answer = answers.get(about.load(word.toLowerCase(), name));
    return [
      head(word, name),
      h('p', { class: 'dim' }, 'All its instances, including replicas'),
      numbers(answer),
      namedRows('Fullest hosts', 'host', answer?.value?.hosts ?? []),
    ];
  };

// The story of one change, or the slowest of several.
function change({ answers, now, name }) {
  const answer = answers.get(about.changes(name));
  if (!answer?.value) return [head('Change', name), missing(answer)];
  const records = answer.value;
  if (records.length === 0) return [head('Change', name), h('p', null, 'The history has no such change.')];
  const took = ({ what: { switched } }) => switched?.['outage-ms'] ?? switched?.['promoted-ms'] ?? 0;
  const story = (record) =>
    record.what.switched
      ? [h('p', { class: 'subject' }, link('group', record.what.switched.group)), timeline(record, now)]
      : h(
          'article',
          null,
          h('h3', null, time(record.at, now)),
          h('p', null, changed(record.what.changed)),
          record.by && dim(author(record.by)),
        );
  const slowest = [...records].reverse().sort((one, other) => took(other) - took(one));
  const number = records.length >= CHANGES_MAX ? `The last ${records.length} changes` : count(records.length, 'change');
  return [
    head('', number),
    records.length > STORIES && h('p', { class: 'dim' }, `Within ${span(records.at(-1).at - records[0].at)}. The slowest:`),
    slowest.slice(0, STORIES).map(story),
  ];
}

function find({ answers, name }) {
  const found = matches(answers, name);
  const row = ([kind, name, servers]) =>
    h('li', { key: `${kind} ${name}` }, link(kind, name), dim(kind, servers && ` of server ${serverNames(servers)}`));
  return [
    head(name ? 'Results for' : 'All groups', name),
    found ? firstRows(count(found.length, 'result'), 'panel-find', found, row) : missing(answers.get(about.text(name))),
    found?.length === 0 && h('p', { class: 'dim' }, 'No results.'),
  ];
}

function only({ answers, name }) {
  const answer = answers.get(about.state(name));
  const row = (one) => h('li', { key: one.name }, link('group', one.name), dim(withNode(one.reason)));
  const groups = answer?.value?.groups;
  return [
    head('Groups', STATES[name] ?? name),
    groups ? firstRows(count(groups.length, 'group'), 'panel-only', groups, row) : missing(answer),
    groups?.length === 0 && h('p', { class: 'dim' }, 'None.'),
  ];
}

// For an address that names nothing.
export const absent = (noun, name) => [head(noun[0].toUpperCase() + noun.slice(1), name), h('p', null, `There is no such ${noun}.`)];

export const PANELS = { fleet, group, host, pool, zone: place('Zone'), region: place('Region'), change, find, only };
