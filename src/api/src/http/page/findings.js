// One problem or note as a line, with links to what it is about.

import { advice, hasAdvice, isSuffered, manual, rowOf } from './advice.js';
import { commandLine, copyable, shellLine, withNode } from './commands.js';
import { begin, fold, h, link } from './elements.js';
import { hostOf } from './words.js';

// Links to what a problem or a note is about, each with a reason where one is known.
function subjects(status, { kind, names = [] }) {
  const { subject } = rowOf({ kind });
  if (subject.unhealthy) {
    const rows = status.attention.filter((row) => row.health === subject.unhealthy);
    return rows.map((row) => [row.name, link('group', row.name), withNode(row.reason)]);
  }
  switch (subject) {
    case 'redis-cluster':
      return names.map((name) => [name, link('group', name)]);
    case 'colocated':
      return (status['one-place'] ?? [])
        .filter((row) => (row.host !== '') === (kind === 'one-host'))
        .map((row) => [row.group, link('group', row.group), row.host || row.zone]);
    case 'group':
    case 'host':
    case 'pool':
      return names.map((name) => [name, link(subject, name)]);
    case 'instance':
    case 'replica':
      return names.map((name) => [name, link('host', hostOf(name), name)]);
    default:
      return names.map((name) => [name, name]);
  }
}

function line(key, one, about, text) {
  // A problem has the only name in front, and a note within its text.
  const [name, target] = about.length === 1 ? about[0] : [];
  const linked = (words) => {
    const at = name === undefined ? -1 : words.indexOf(name);
    return at < 0 ? words : [words.slice(0, at), target, words.slice(at + name.length)];
  };
  const isInFront = one.what.endsWith(name);
  const words = [h('b', null, isInFront ? linked(one.what) : one.what), ' ', isInFront ? text : linked(text)];
  const row = ([key, link, why]) => h('li', { key }, link, why && ` ${why}`);
  const list = () => {
    const [shown, ...more] = begin(key, about, 20, Math.max(0, one.count - about.length));
    return [h('ul', null, shown.map(row)), more];
  };
  return about.length > 1 ? fold(key, words, list) : words;
}

// The names are here: no command has to be typed for them.
const withoutLists = (text) => text.replace(/: cfgserver status (one-copy|one-place|GROUP)$/, '');

// A last sentence that only introduces a command, such as `Start it, or`.
const LEAD_IN = /\. [^.;:]{1,40}$/;

// The text of a finding, and below it what to do. A command with which the text ends is offered once: below, in place of its lead-in,
// or else within its sentence.
function withAdvice(one, about) {
  const name = one.count === 1 && about.length === 1 ? about[0][0] : undefined;
  // A line for the host of a node is about that node.
  const node = rowOf(one).subject === 'node' && name !== undefined ? Number(name) : undefined;
  const steps = advice(one, name).map(({ words, line, command, names }) => ({
    words,
    plain: line ?? shellLine(command, names),
    typed: line ? (node === undefined ? line : withNode(line, node)) : commandLine(command, names),
  }));
  const text = withoutLists(one.text);
  const last = steps.find(({ plain }) => text.endsWith(`: ${plain}`));
  const before = last ? text.slice(0, -`: ${last.plain}`.length) : text;
  const hasLeadIn = last && LEAD_IN.test(before);
  // The line of a list unfolds it, and so can have no button.
  const inText = last && !hasLeadIn && about.length <= 1 ? last : undefined;
  const others = steps.filter((step) => step !== inText).map(({ words, typed }) => [`${words} `, copyable(typed), ' ']);
  return {
    text: withNode(hasLeadIn ? before.replace(LEAD_IN, '') : inText ? `${before}: ` : text),
    command: inText && copyable(inText.typed),
    remedy: h('p', { class: 'do' }, others, manual(one.kind)),
  };
}

export function note(status, one) {
  const [key, about] = [`${one.kind} ${one.names?.[0] ?? one.text}`, subjects(status, one)];
  const { text, command, remedy } = hasAdvice(one) ? withAdvice(one, about) : { text: withNode(withoutLists(one.text)) };
  return h('li', { key }, line(key, one, about, text), command, remedy);
}

export function problem(status, one) {
  const about = subjects(status, one);
  // There is one problem of each kind, but for certificates, keepers and joined pools.
  const key = `!${one.kind} ${/^(certificate|keeper-|joined-)/.test(one.kind) ? one.what + (one.names?.[0] ?? '') : ''}`;
  const { text, command, remedy } = withAdvice(one, about);
  return h(
    'li',
    { key, class: isSuffered(one) ? 'suffered' : 'served' },
    h('div', null, h('b', { class: 'mark' }, isSuffered(one) ? '!! ' : '! '), line(key, one, about, text), command),
    remedy,
  );
}
