// Whether a host can be rebooted. The verdict is that of the drain's own checks, and a command is offered only if they pass.

import { commandLine, copyable, withNode } from './commands.js';
import { h, missing, state } from './elements.js';
import { drainProgress } from './fleet.js';
import { leaderlessOrigin, staleness } from './freshness.js';
import { answers, map } from './node.js';

// The check and the offered command must have the same options.
const OPTIONS = ['--for', '1h', '--until-undrain'];
/** @param {string} host */
const checkOf = (host) => `v1/drain?host=${encodeURIComponent(host)}&until-undrain=yes`;

/**
 * Changes with all that the map shows of the causes of a verdict. The rest of a large fleet may change all the time.
 * @param {string} host
 */
function stampOf(host) {
  const cells = map.cellsOf(new Set(map.hosts.get(host)?.cells.map((cell) => cell.name)));
  return [map.clusterNews, ...cells.map((cell) => map.stateOf(cell))].join();
}

/**
 * The leader asks the instances of the host for this, so it is repeated slowly.
 * @param {string} host
 * @returns {import('./node.js').Need[]}
 */
export const rebootNeeds = (host) =>
  leaderlessOrigin() ? [] : [{ key: checkOf(host), every: 15_000, stamp: stampOf(host), isCostly: true }];

/**
 * @param {string} level
 * @param {string} words
 * @param {string[]} lines
 */
const verdict = (level, words, lines) => [h('p', { class: 'verdict' }, state(level, words)), h('pre', null, withNode(lines.join('\n')))];

/**
 * @param {string} words
 * @param {string} line
 */
const offer = (words, line) => h('p', { class: 'do' }, `${words} `, copyable(line));

/**
 * @param {string} host
 * @param {number} now
 */
export function reboot(host, now) {
  const stale = staleness();
  if (stale === 'leaderless') return verdict('bad', 'not now', ['This node has no contact with a leader.']);
  if (stale) return verdict('dim', 'unknown', ['The data is not current.']);
  /** @type {{ host: string, phase: string }[]} */
  const drains = answers.get('v1/changes')?.value?.drains ?? [];
  const drain = drains.find((one) => one.host === host);
  const progress = drain && h('p', null, host, ' ', drainProgress(drain, now));
  if (drain && drain.phase !== 'returning') return [progress, offer('To end the drain:', commandLine(['undrain'], [host]))];
  return [checked(host), progress];
}

/** @param {string} host */
function checked(host) {
  const answer = answers.get(checkOf(host));
  const plan = answer?.value;
  // The command would get the same error. A missing permission is only that of the page's user.
  if (!plan) return [400, 503].includes(answer?.status) ? verdict('bad', 'not now', [answer.error]) : missing(answer);
  if (plan.refused.length > 0 || plan['on-hold']) return verdict('bad', 'not now', plan.lines);
  if (answer.stamp !== stampOf(host)) return verdict('dim', 'checking', plan.lines);
  return [verdict('good', 'yes, after a drain', plan.lines), offer('Before the reboot:', commandLine(['drain'], [host], OPTIONS))];
}

/**
 * An address is valid for the node even if nothing runs there. Only the leader knows the hosts of nodes with host names.
 * @param {string} host
 */
export const isUnknownHost = (host) =>
  answers.get(checkOf(host))?.value?.refused.some((/** @type {{ kind: string }} */ blocker) => blocker.kind === 'unknown-host');
