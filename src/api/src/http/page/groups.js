// Lists of groups, and how the health of one is shown.

import { withNode } from './commands.js';
import { h, link, state, table, time } from './elements.js';
import { map } from './node.js';
import { HEALTH, address, downtime, hostOf } from './words.js';

/** @type {Record<string, string>} */
const LEVEL = { ok: 'good', 'one-copy': 'warn', 'no-primary': 'bad', unknown: 'warn' };
const ROWS = 40;

/**
 * @typedef {{ 'at-ms': number, from: string, automatic: boolean }} LastSwitch
 * @typedef {{ name: string, health: keyof typeof HEALTH, primary: string, reason: string, 'down-ms': number | null, servers?: string[],
 *   problems?: (string | { kind: string })[], 'last-switch'?: LastSwitch }} Group A list has only the kinds of the problems.
 */

/** @param {string} instance */
export const isSuspect = (instance) => map.suspects.some((one) => address(one.primary) === instance);

/** @param {Group} row */
export function health(row) {
  const kinds = (row.problems ?? []).map((problem) => (typeof problem === 'string' ? problem : problem.kind));
  const isSilent = kinds.includes('primary-silent') || isSuspect(row.primary);
  if (row.health !== 'no-primary' && isSilent) return state('warn', 'primary not replying');
  if (kinds.includes('primary-loading')) return state('bad', 'primary loading');
  if (row.health === 'ok' && kinds.includes('refuses-writes')) return state('bad', 'refuses writes');
  if (row.health === 'ok' && kinds.length > 0) return state('warn', 'degraded');
  return state(LEVEL[row.health], HEALTH[row.health], row['down-ms'] !== null && ` for ${downtime(row)}`);
}

/**
 * @param {Group} row
 * @param {number} now
 */
export function lastSwitch({ 'last-switch': last }, now) {
  return last && h('span', null, time(last['at-ms'], now), `, from ${last.from}`, !last.automatic && ' (not automatic)');
}

/**
 * @param {string} key
 * @param {{ groups: Group[], 'left-out'?: number }} list
 * @param {number} now
 */
export function groupTable(key, list, now) {
  const rows = list.groups.map((row) => [
    row.name,
    [
      link('group', row.name),
      row.servers?.some((name) => name !== row.name) && h('span', { class: 'dim' }, ` ${row.servers.join(', ')}`),
    ],
    [health(row), row.reason && ` ${withNode(row.reason)}`],
    link('host', hostOf(row.primary), row.primary),
    lastSwitch(row, now) ?? '',
  ]);
  return table(key, [['Group'], ['State'], ['Primary', 'address'], ['Last failover', 'wide']], rows, ROWS, list['left-out']);
}
