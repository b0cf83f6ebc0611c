// Records of the history: as lines, and a change of a primary step by step.

import { withNode } from './commands.js';
import { h, link, missing, state, time } from './elements.js';
import { address, count, kindOfSwitch, moment, readable, span } from './words.js';

// Changes and failovers, the latest first.
export function history(answer, now, of) {
  if (!answer?.value) return missing(answer);
  const records = [...answer.value].reverse();
  if (records.length === 0) return h('p', { class: 'dim' }, 'None.');
  const line = ({ revision, at, by, what }) =>
    h(
      'li',
      { key: revision },
      link('change', revision, time(at, now)),
      ' ',
      what.switched ? switched(what.switched, of) : changed(what.changed),
      by && h('span', { class: 'dim' }, ` ${author(by)}`),
    );
  return h('ul', { class: 'findings' }, records.map(line));
}

export const author = ({ operator, user, client, reason }) =>
  (operator || user || client || '') + (reason ? `: “${reason}”` : '');

function switched(record, of) {
  const { group, from, to, fault, writes, 'outage-ms': outage, 'opened-ms': opened, 'promoted-ms': promoted } = record;
  const name = group !== of && [link('group', group), ': '];
  if (fault) return [state('bad', 'not replaced'), ' ', name, `${address(from)}, ${kindOfSwitch(record)}: ${withNode(fault)}`, reason(record)];
  const took = promoted !== undefined && `, within ${span(outage ?? (opened ?? 0) + promoted)}`;
  return [name, `${address(from)} → ${to ? address(to) : ''} (${kindOfSwitch(record)})`, took, writes && `; ${writes}`, reason(record)];
}

// As in `cfgserver history`. The case of a requested switch only says that it was requested.
const reason = ({ kind, cause, case: decision }) => [
  cause && `; cause: ${cause}`,
  decision && !['planned', 'coordinated'].includes(kind) && `; case: ${decision}`,
];

// Equal changes are one line; each new object has other values.
export function changed({ values, 'left-out': leftOut }) {
  const lines = new Map();
  for (const value of values) {
    const isNew = value.before === undefined;
    const key = value.option ? JSON.stringify([value.kind, value.option, value.before, value.after]) : `${value.kind} ${isNew}`;
    const line = lines.get(key) ?? { value, isNew, names: [] };
    line.names.push(...value.names);
    lines.set(key, line);
  }
  const texts = [...lines.values()].map(({ value, isNew, names }) => {
    const { kind, option, before, after } = value;
    const target = (name) => (kind === 'group' || kind === 'pool' ? link(kind, name) : name);
    const shown = names.slice(0, 2).map((name, at) => [at > 0 && ', ', target(name)]);
    const subject = [
      names.length > 1 ? `${count(names.length, kind)} (` : names[0] === kind ? '' : `${kind} `,
      shown,
      names.length > 2 && ` and ${names.length - 2} more`,
      names.length > 1 && ')',
    ];
    if (!option) return [isNew ? 'added ' : 'removed ', subject];
    return [subject, `: ${option} ${readable(before ?? '(none)')} → ${readable(after ?? '(none)')}`];
  });
  if (leftOut) texts.push(`and ${count(leftOut, 'more change')}`);
  return texts.map((text, at) => [at > 0 && '; ', text]);
}

// What happened when, from the last sign of life of the primary on. Each step has a bar of its length.
export function timeline({ revision, at, by, what: { switched } }, now) {
  const {
    kind,
    fault,
    'outage-ms': outage,
    'opened-ms': opened,
    'promoted-ms': promoted,
    'followed-ms': followed,
    'left-behind': leftBehind,
    lost,
    writes,
  } = switched;
  const from = address(switched.from);
  const to = switched.to ? address(switched.to) : 'a replica';
  const waited = Math.max(0, (outage ?? 0) - (opened ?? 0) - (promoted ?? 0));
  // A failover that `cfgserver run` reports needs no votes, so it has no outage to start from.
  const hasExited = kind === 'automatic' && opened === undefined && promoted !== undefined;
  const silent = kind === 'automatic' && !hasExited ? waited : 0;
  const whole = silent + (opened ?? 0) + (promoted ?? 0) + (followed ?? 0);
  let passed = 0;
  const steps = [];
  const step = (ms, text, level = 'good') => {
    const share = (part) => `${(100 * part) / whole}%`;
    const bar = ms > 0 && h('i', { class: 'bar', style: { 'margin-left': share(passed), width: share(ms) } });
    passed += ms;
    steps.push(h('li', { class: level }, h('span', { class: 'number' }, moment(passed)), h('span', null, text), bar));
  };
  if (hasExited) {
    step(0, `${from} exited, as cfgserver run reported`, 'bad');
  } else if (kind === 'automatic' && outage === undefined) {
    step(0, `${from} was marked down`, 'bad');
  } else if (kind === 'automatic') {
    step(0, `${from} stopped responding`, 'bad');
    step(silent, `marked down: quorum reached after ${span(silent)}`, 'bad');
  }
  if (opened !== undefined) step(opened, `started after ${span(opened)}: ${to} selected for promotion`);
  if (fault) {
    step(promoted ?? 0, `aborted: ${withNode(fault)}`, 'bad');
  } else {
    if (promoted !== undefined) step(promoted, `promoted after ${span(promoted)}: clients are directed to ${to}`);
    if (followed !== undefined)
      step(
        followed,
        leftBehind
          ? `${count(leftBehind, 'replica')} not reconfigured in time`
          : `other replicas reconfigured after ${span(followed)}`,
        leftBehind ? 'warn' : 'good',
      );
  }
  if (writes) {
    const level = !lost ? 'dim' : lost.loss.counted?.writes === 0 ? 'good' : 'warn';
    const text = lost ? `${address(lost.instance)}: ${writes}` : writes;
    steps.push(h('li', { class: level }, h('span', { class: 'number' }, ''), h('span', null, text)));
  }
  const result = fault ? [state('bad', 'not replaced'), ` ${from}`] : `${from} → ${to}`;
  return h(
    'article',
    { key: revision },
    h('h3', null, time(at, now), ' ', result),
    h('p', { class: 'dim' }, kindOfSwitch(switched), reason(switched), by && `, ${author(by)}`),
    h('ol', { class: 'timeline' }, steps),
  );
}
