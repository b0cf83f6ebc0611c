// The band at the top. Red: clients suffer, or there is no leader. Amber: something needs attention, and no client is
// known to suffer. Grey: the node does not reply.

import { isDoubtful, isSuffered } from './advice.js';
import { countdown, failedOver, notReplying, recentFailovers } from './incidents.js';
import { answers, contact, map, now, waitedFor } from './node.js';
import { clockTime, count, span } from './words.js';

// After so long without a reply the page says that the node is silent.
const SILENT = 5_000;

/** @typedef {{ level: string, words: string | Array, line: string, title?: string }} Headline `title` is needed unless `words` is text. */

/** @returns {Headline} */
export function headline() {
  const { value: status, error } = answers.get('v1/status') ?? {};
  const isMapLate = contact.askedAt !== null && performance.now() - contact.askedAt > SILENT;
  const isLate = isMapLate || waitedFor('v1/status') > SILENT;
  const trouble = contact.trouble ?? (error && ['ERROR from the node', error]);
  if (contact.needsLogin)
    return {
      level: 'login',
      words: 'LOGIN REQUIRED',
      line: 'Log in as a cfgserver user. To create one: cfgserver user add NAME --role monitoring',
    };
  if (!status) {
    if (trouble) return { level: 'silent', words: trouble[0], line: trouble[1] };
    const line = isLate ? 'No response yet. If the browser asks for credentials, log in as a cfgserver user.' : 'Loading';
    return { level: '', words: 'cfgserver', line };
  }
  if (trouble || isLate) return withoutAnswer(status['time-ms'], trouble);
  if (status.health === 'unknown') return withoutLeader();
  const cluster = status.cluster ? `cluster ${status.cluster.slice(0, 8)}` : 'no cluster';
  const up = status.nodes.filter((node) => !node.down).length;
  const version = status.nodes.find((node) => node.id === status.node)?.version;
  const source = `${['cfgserver', version].join(' ').trim()}, ${cluster}, ${up} of ${status.nodes.length} nodes up, ${clockTime(map.source['time-ms'])}`;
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

function withoutAnswer(at, trouble) {
  const isArriving = contact.heardAt !== null && performance.now() - contact.heardAt <= SILENT;
  const late = isArriving ? ['SLOW CONNECTION to the node', 'Still receiving the next response.'] : ['NO RESPONSE from the node', ''];
  const [words, why] = trouble || late;
  return { level: 'silent', words, line: `Showing data from ${clockTime(at)}, ${span(now() - at)} ago. ${why}` };
}

function withoutLeader() {
  const { node, 'time-ms': at, 'contact-ms': ms } = map.source;
  const since = ms === null ? 'has never reached a leader' : `last reached the leader ${span(ms)} ago`;
  const line = `Node ${node} ${since}. Showing data from ${clockTime(at - (ms ?? 0))}. Another node may have newer data.`;
  return { level: 'leaderless', words: 'NO LEADER: failovers need a majority of the nodes', line };
}
