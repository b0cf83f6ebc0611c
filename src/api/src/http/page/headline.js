// The band at the top. Red: clients suffer, or there is no leader. Amber: something needs attention, and no client is
// known to suffer. Grey: the data is old.

import { isDoubtful, isSuffered } from './advice.js';
import { dataTime, leaderlessOrigin, staleness } from './freshness.js';
import { countdown, failedOver, notReplying, recentFailovers } from './incidents.js';
import { SILENT, answers, contact, map, now } from './node.js';
import { clockTime, count, span } from './words.js';

/** @typedef {{ level: string, words: string | Array, line: string, title?: string }} Headline `title` is needed unless `words` is text. */

/** @returns {Headline} */
export function headline() {
  const { value: status, error } = answers.get('v1/status') ?? {};
  const stale = staleness();
  const old = (level, words, why) => ({ level, words, line: `${status ? showing(status) : ''} ${why}`.trim() });
  if (stale === 'login')
    return old('login', 'LOGIN REQUIRED', 'Log in as a cfgserver user. An operator can create one with the role monitoring.');
  if (stale === 'trouble') return old('silent', ...(contact.trouble ?? ['ERROR from the node', error]));
  if (!status) return { level: '', words: 'cfgserver', line: stale === 'late' ? `No response yet. ${PROMPT}` : 'Loading' };
  if (stale === 'late') return old('silent', ...lateness());
  if (stale === 'outdated') return old('silent', 'WAITING for current data', '');
  if (stale === 'leaderless') return withoutLeader(leaderlessOrigin());
  const cluster = status.cluster ? `cluster ${status.cluster.slice(0, 8)}` : 'no cluster';
  const up = status.nodes.filter((node) => !node.down).length;
  const version = status.nodes.find((node) => node.id === status.node)?.version;
  const source = `${['cfgserver', version].join(' ').trim()}, ${cluster}, ${up} of ${status.nodes.length} nodes up, ${clockTime(status['time-ms'], now())}`;
  const unseen = status.proxies ? '' : '; the state of the proxies is unknown';
  const isOk = status.health === 'ok';
  const title = isOk ? 'OK: nothing needs attention' : `DEGRADED: ${firstBriefs(status.problems, 2)}`;
  const line = `${isOk ? '' : `${title}; `}${source}${unseen}`;
  const suffered = status.problems.filter(isSuffered);
  if (suffered.length > 0) return { level: 'bad', words: suffering(status, suffered), line, title };
  if (map.suspects.length > 0) {
    const silence = notReplying(map.suspects);
    return { level: 'warn', words: [silence, ': ', countdown(map.suspects, now())], line, title: silence };
  }
  const failovers = recentFailovers(answers, map, now());
  const before = failovers.length > 0 && [failedOver(failovers, now()), '. '];
  if (isOk) return { level: 'ok', words: [before, title], line, title };
  const isUnsure = !status.proxies || [...status.problems, ...status.notes].some(isDoubtful);
  return { level: 'warn', words: [before, isUnsure ? 'Clients may be affected' : 'All clients are served'], line, title };
}

function firstBriefs(problems, few) {
  const briefs = problems.map((problem) => problem.brief);
  return briefs.slice(0, few).join(', ') + (briefs.length > few ? `, ${briefs.length - few} more` : '');
}

// `shop-s1 is down, 2 groups refuse writes`
function suffering(status, suffered) {
  const inWords = ({ kind, count: number, names, brief }) => {
    const verbs = { 'no-primary': ['is down', 'are down'], 'refuses-writes': ['refuses writes', 'refuse writes'] }[kind];
    if (!verbs) return { brief };
    const name = number === 1 ? (names?.[0] ?? status.attention[0]?.name) : undefined;
    return { brief: `${name ?? count(number, 'group')} ${verbs[Number(number > 1)]}` };
  };
  return firstBriefs(suffered.map(inWords), 2);
}

const PROMPT = 'If the browser asks for credentials, log in as a cfgserver user.';

function showing(origin) {
  const at = dataTime(origin);
  return at === undefined ? '' : `Showing data from ${clockTime(at, now())}, ${span(now() - at)} ago.`;
}

function lateness() {
  const isArriving = contact.heardAt !== null && performance.now() - contact.heardAt <= SILENT;
  return isArriving ? ['SLOW CONNECTION to the node', 'Still receiving the next response.'] : ['NO RESPONSE from the node', PROMPT];
}

function withoutLeader(origin) {
  const since = origin['contact-ms'] === null ? 'has not reached a leader since it started' : 'has lost contact with the leader';
  const line = `Node ${origin.node} ${since}. ${showing(origin)} Another node may have newer data.`;
  return { level: 'leaderless', words: 'NO LEADER: failovers need a majority of the nodes', line };
}
