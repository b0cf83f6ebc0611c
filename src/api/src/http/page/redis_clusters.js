// Redis Clusters: the table of all, and one with its nodes.

import { withNode } from './commands.js';
import { h, link, section, state, table } from './elements.js';
import { memory } from './fleet.js';
import { history } from './history.js';
import { count, downtime, hostOf, span } from './words.js';

const SLOTS = 16384;
const ROWS = 40;
const LEVEL = { ok: 'good', degraded: 'bad', unknown: 'warn' };

const served = (row) => (row['slots-served'] === SLOTS ? 'all slots' : `${row['slots-served']} of ${SLOTS} slots`);

export function redisClusters(status) {
  const rows = (status['redis-clusters'] ?? []).map((row) => [
    row.name,
    link('group', row.name),
    state(LEVEL[row.health], row.health),
    row.shards,
    `${row['nodes-up']} of ${row.nodes}`,
    served(row),
    memory(row),
  ]);
  const columns = [['Name'], ['State'], ['Shards', 'number'], ['Nodes up', 'number'], ['Served', 'wide'], ['Memory', 'wide']];
  return rows.length > 0 && section('Redis Clusters', table('redis-clusters', columns, rows, 10));
}

function answers(node) {
  if (node['down-ms'] !== null) return state(node.state === 'down' ? 'bad' : 'warn', `unreachable for ${downtime(node)}`);
  if (node.state !== 'up') return state('warn', 'unknown');
  if (node['is-primary'] || node.shard === null) return state('good', 'up');
  return node['in-sync'] ? state('good', 'in sync') : state('warn', 'not in sync');
}

const slot = (number, text) => (number === null ? '' : `${number}: ${text}`);
const largest = (node) => slot(node['largest-slot'], count(node['largest-slot-keys'], 'key'));
const hottest = (node) => slot(node['hottest-slot'], span(node['hottest-slot-cpu-ms']));

// `one` is the reply to /v1/status/NAME, and `past` that to /v1/history/NAME.
export function redisCluster(one, past, now) {
  const row = one['redis-cluster'];
  const findings = (title, all) =>
    all.length > 0 &&
    section(
      title,
      h(
        'ul',
        { class: 'findings' },
        all.map(({ what, text }) => h('li', null, h('b', null, what), ` ${withNode(text)}`)),
      ),
    );
  const nodes = one.instances.map((node) => [
    node.id,
    node.shard ?? '',
    link('host', hostOf(node.address), node.address),
    node.zone,
    node['is-primary'] ? 'primary' : 'replica',
    answers(node),
    node.slots || '',
    node.keys ?? '',
    memory(node),
    largest(node),
    hottest(node),
    node.version,
  ]);
  const columns = [
    ['Shard', 'number'],
    ['Node'],
    ['Zone', 'wide'],
    ['Role'],
    ['State'],
    ['Slots', 'number wide'],
    ['Keys', 'number wide'],
    ['Memory', 'wide'],
    ['Largest slot', 'wide'],
    ['Hottest slot', 'wide'],
    ['Version', 'wide'],
  ];
  const spares = one.spares.map((spare) => [spare.address, spare.address, spare.zone, withNode(spare.unfit || 'ready')]);
  return [
    h('h2', { class: 'title' }, 'Redis Cluster ', h('b', null, row.name), ' ', state(LEVEL[row.health], row.health)),
    h('p', null, `${count(row.shards, 'shard')}, ${served(row)} served, ${row['nodes-agreeing']} of ${row.nodes} nodes agree.`),
    findings('Needs attention', one.problems),
    findings('Notes', one.notes),
    section('Nodes', table('cluster-nodes', columns, nodes, ROWS)),
    spares.length > 0 && section('Spares', table('spares', [['Instance'], ['Zone'], ['State']], spares, ROWS)),
    section('Recent changes', history(past, now, row.name)),
  ];
}
