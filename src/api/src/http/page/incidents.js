// Primaries that do not reply, and recent failovers: in words for the banner, and as lines below it.

import { manual } from './advice.js';
import { commandLine, copyable, withNode } from './commands.js';
import { begin, fold, h, link, time } from './elements.js';
import { staleness } from './freshness.js';
import { failoversSince } from './strip.js';
import { address, ago, count, span, timeOfDay } from './words.js';

// The banner names a failover for so long.
const RECENT = 10 * 60_000;
// More of one sort are one line.
const LINES_OF_SORT = 2;

// The role keeps screen readers from announcing every second.
const timer = (text) => h('span', { role: 'timer' }, text);
const seconds = (ms) => span(Math.max(1, Math.round(ms / 1000)) * 1000);

const nameOf = ({ name, shard }) => (shard === undefined ? name : `${name}/${shard}`);

// `failover in 24 s`, for the suspect that is due first. The time is an estimate, and may run out early.
export function countdown(suspects, now) {
  // With old data, the primary may be back or replaced by now.
  if (![null, 'leaderless'].includes(staleness())) return 'the outcome is unknown';
  const due = Math.min(...suspects.filter((one) => !one.blocker).map((one) => one.downAt));
  if (due === Infinity) return 'no automatic failover';
  const blocked = suspects.filter((one) => one.blocker).length;
  return [
    timer(due > now ? `failover in ${seconds(due - now)}` : 'failover is due'),
    blocked > 0 && `, except for ${blocked}`,
  ];
}

export const notReplying = (suspects) =>
  suspects.length === 1 ? `The primary of ${nameOf(suspects[0])} is not replying` : `${suspects.length} primaries are not replying`;

export function suspectLines(suspects, now) {
  const line = (key, words, command, ...names) =>
    h(
      'li',
      { key: `suspect ${key}`, class: 'served' },
      h('div', null, h('b', { class: 'mark' }, '? '), words),
      h('p', { class: 'do' }, 'Details: ', copyable(commandLine(command, names)), ' ', manual('primary-silent')),
    );
  if (suspects.length > LINES_OF_SORT) {
    const examples = suspects.slice(0, LINES_OF_SORT).map((one) => [link('group', one.name, nameOf(one)), ', ']);
    const words = [h('b', null, notReplying(suspects)), ' (', examples, `and ${suspects.length - LINES_OF_SORT} more): `];
    return [line('', [words, countdown(suspects, now)], ['status', '--full'])];
  }
  return suspects.map((one) => {
    const subject = h('b', null, `primary ${address(one.primary)} of `, link('group', one.name, nameOf(one)));
    const why = one.blocker && ` (${withNode(one.blocker)})`;
    const words = [subject, ` has not replied for ${seconds(one['silent-ms'])}: `, countdown([one], now), why];
    return line(nameOf(one), words, ['status'], one.name);
  });
}

/**
 * The last failover of each group in the last minutes, the latest first. The history has the most details, but needs a permission. The map
 * is ahead of the status, but has no times.
 * @returns {{ name: string, at?: number, revision?: number, from?: object | string, to?: object | string, outage?: number }[]}
 */
export function recentFailovers(answers, map, now) {
  const ended = map.moves.filter((move) => move.kind === 'failover' && !move.running);
  const recorded = failoversSince(answers, now - RECENT);
  const listed = (answers.get('v1/status')?.value?.['failed-over'] ?? [])
    .map(({ name, primary, 'last-switch': last }) => ({ name, at: last['at-ms'], from: last.from, to: primary }))
    .filter((one) => one.at > now - RECENT);
  const byName = new Map([...ended, ...listed, ...recorded].map((one) => [one.name, one]));
  return [...byName.values()].sort((one, other) => (other.at ?? now) - (one.at ?? now));
}

const when = ({ at }, now) => at !== undefined && timer(` ${ago(Math.max(1_000, now - at))}`);

// `orders failed over 12 s ago`, `2 groups failed over, the latest 12 s ago`
export function failedOver(failovers, now) {
  const [latest] = failovers;
  if (failovers.length === 1) return [`${latest.name} failed over`, when(latest, now)];
  return [`${count(failovers.length, 'group')} failed over`, latest.at !== undefined && [', the latest', when(latest, now)]];
}

export function failoverLines(failovers, now) {
  const steps = (some) => {
    const revisions = some.map((one) => one.revision).filter(Boolean);
    const [first, last] = [Math.min(...revisions), Math.max(...revisions)];
    return revisions.length > 0 && ['. ', link('change', first === last ? first : `${first}-${last}`, 'Steps')];
  };
  const line = (one) => [
    link('group', one.name),
    ' failed over',
    one.at !== undefined && [' at ', time(one.at, now)],
    one.from && ` from ${address(one.from)} to ${address(one.to)}`,
    one.outage > 0 && `, after ${span(one.outage)} without a primary`,
    steps([one]),
  ];
  if (failovers.length <= LINES_OF_SORT) return failovers.map(line);
  const longest = Math.max(...failovers.map((one) => one.outage ?? 0));
  const outage = longest > 0 && `, after at most ${span(longest)} without a primary`;
  const times = failovers.filter((one) => one.at !== undefined).map((one) => timeOfDay(one.at, now));
  const period = times.length > 0 && (times[0] === times.at(-1) ? ` at ${times[0]}` : ` between ${times.at(-1)} and ${times[0]}`);
  const list = () => {
    const [shown, ...more] = begin('failovers', failovers, 20);
    return [h('ul', null, shown.map((one) => h('li', { key: one.name }, line(one)))), more];
  };
  const [, all] = steps(failovers) || [];
  return [[fold('failovers', [`${count(failovers.length, 'group')} failed over`, period, outage], list), all]];
}
