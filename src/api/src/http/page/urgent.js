// The lines below the band: each problem, the worst first; then recent failovers, and what is under way.

import { isSuffered } from './advice.js';
import { withNode } from './commands.js';
import { h, link } from './elements.js';
import { problem } from './findings.js';
import { drainProgress, splitProgress, waits } from './fleet.js';
import { failoverLines, recentFailovers, suspectLines } from './incidents.js';
import { address, count } from './words.js';

// More of one sort are one line; the tables have them all.
const LINES_OF_SORT = 2;

export function urgent(answers, map, now) {
  const status = answers.get('v1/status')?.value;
  if (!status) return [];
  // The lines of suspects are newer, and count down.
  const shown = status.problems.filter((one) => one.kind !== 'primary-silent' || map.suspects.length === 0);
  const lines = (isMeant) => shown.filter(isMeant).map((one) => problem(status, one));
  const problems = [...lines(isSuffered), ...suspectLines(map.suspects, now), ...lines((one) => !isSuffered(one))];
  const work = [
    ...failoverLines(recentFailovers(answers, map, now), now),
    ...underWay(status, answers.get('v1/changes')?.value, map, now),
  ];
  if (problems.length + work.length === 0) return [];
  const workLine = (line) => h('li', { class: 'work' }, h('div', null, line));
  return [
    h('h2', { class: 'unseen' }, problems.length > 0 ? 'Needs attention' : 'Recent and running changes'),
    h('ul', { class: 'findings' }, problems, work.map(workLine)),
  ];
}

const few = (rows, line, several) => (rows.length > LINES_OF_SORT ? [several(rows.length)] : rows.map(line));

function underWay(status, changes, map, now) {
  const { drains = [], splits = [], groups = [], balance, 'redis-clusters': clusters = [] } = changes ?? {};
  const failovers = map.moves.filter((move) => move.running && move.kind === 'failover');
  const planned = map.moves.filter((move) => move.running && move.kind === 'planned');
  const moves = (verb) => (move) => [link('group', move.name), ` ${verb}: promoting ${address(move.to)}`];
  const givenUp = (status.regions ?? []).filter((region) => region['taken-over-by']);
  return [
    ...few(failovers, moves('is failing over'), (number) => `${count(number, 'group')} are failing over`),
    ...givenUp.map((region) => [
      'region ',
      link('region', region.name),
      ` has been taken over by ${region['taken-over-by']}`,
    ]),
    ...few(planned, moves('is switching over'), (number) => `${count(number, 'primary')} are being moved`),
    ...few(
      drains,
      (drain) => ['host ', link('host', drain.host), ' ', drainProgress(drain, now)],
      (number) => `${count(number, 'host')} are drained`,
    ),
    ...few(splits, splitProgress, (number) => `${count(number, 'group')} are being split`),
    ...few(
      clusters,
      (row) => [link('group', row.name), `: ${withNode(row.work.join('; '))}`, waits(row)],
      (number) => `${number} Redis Clusters are under maintenance`,
    ),
    ...(balance ? [`rebalancing primaries across hosts: ${balance.left} left to move`] : []),
    ...(groups.length > 0 ? [`maintenance: instances are joining or leaving ${count(groups.length, 'group')}`] : []),
  ];
}
