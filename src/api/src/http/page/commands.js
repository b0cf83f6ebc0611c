// Commands for the reader to copy. Each names the node that serves this page, because the reader may be on another host.

import { h } from './elements.js';
import { answers } from './node.js';

// `cfgserver status` takes these words for views of the fleet, whatever else is called so.
export const VIEWS = ['groups', 'hosts', 'nodes', 'one-copy', 'one-place', 'pools', 'proxies', 'regions', 'replicas', 'unused', 'zones'];

/**
 * @param {string} command
 * @param {string} words
 */
const subcommands = (command, words) => words.split(' ').map((word) => `${command} ${word}`);

// The commands that connect to a node. A subcommand comes before the command that it belongs to.
export const CONNECTING = [
  ...subcommands('group', 'add list pause remove reset resume set show'),
  ...subcommands('node', 'add list move remove replace transfer'),
  ...subcommands('password', 'drop-old set'),
  ...subcommands('redis-cluster', 'abandon close forget promote release replace reshard takeover'),
  ...subcommands('region', 'home switch takeover'),
  ...subcommands('replica', 'add forget remove'),
  ...subcommands('user', 'add disable enable list password protect-local remove'),
  ...'apply backup balance call drain export failover forget-proxy history import joined lost maintenance plan'.split(' '),
  ...'merge redis-config region release snapshot split status switchover undrain'.split(' '),
];
const MENTION = new RegExp(`\\bcfgserver (?:${CONNECTING.join('|')})(?![\\w-])`, 'g');

/**
 * Names are those of users: in a shell they stay one word of text.
 * @param {string} word
 */
const quoted = (word) => (/^[\w@%+:,./-][\w@%+:,./=-]*$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** @param {number} [id] Another node than that of this page. */
function nodeOption(id) {
  /** @type {{ node: number, nodes: { id: number, address: string }[] } | undefined} */
  const status = answers.get('v1/status')?.value;
  const node = status?.nodes.find((one) => one.id === (id ?? status.node));
  return node ? ['--node', node.address] : [];
}

/**
 * The one place where the page writes a command for a POSIX shell. A name that looks like an option follows `--`.
 * @param {string[]} command
 * @param {string[]} [names]
 * @param {string[]} [options]
 */
export function shellLine(command, names = [], options = []) {
  const isLikeOption = names.some((name) => name.startsWith('-'));
  const rest = isLikeOption ? [...options, '--', ...names] : [...names, ...options];
  return ['cfgserver', ...command, ...rest].map(quoted).join(' ');
}

/**
 * @param {string[]} command
 * @param {string[]} [names]
 * @param {string[]} [options]
 * @returns {string}
 */
export function commandLine(command, names = [], options = []) {
  if (command[0] === 'status' && VIEWS.includes(names[0])) return commandLine(['status', '--full']);
  return shellLine(command, names, [...options, ...nodeOption()]);
}

/**
 * Adds `--node` to the commands within a text that the node has written, as the command line does.
 * @param {string} text
 * @param {number} [id] Another node than that of this page.
 */
export const withNode = (text, id) => text.replace(MENTION, (command) => [command, ...nodeOption(id).map(quoted)].join(' '));

/**
 * Without TLS a browser gives scripts no clipboard, but it copies the selection.
 * @param {{ currentTarget: HTMLElement }} event
 */
function copy({ currentTarget: button }) {
  getSelection()?.selectAllChildren(/** @type {Node} */ (button.previousSibling));
  const isCopied = document.execCommand('copy');
  button.dataset.done = isCopied ? 'copied' : 'selected';
  setTimeout(() => delete button.dataset.done, 2_000);
}

/**
 * A browser would break a line between the dashes of an option.
 * @param {string} line
 */
const unbroken = (line) => line.split(/(?<= )(--[a-z-]+)/).map((part, at) => (at % 2 ? h('span', { class: 'option' }, part) : part));

/** @param {string} line */
export const copyable = (line) =>
  h(
    'span',
    { class: 'command' },
    h('code', null, unbroken(line)),
    h('button', { type: 'button', onclick: copy, 'aria-label': `Copy ${line}` }, 'Copy'),
  );

/** @param {[words: string, command: string[], ...names: string[]][]} tasks */
export const commands = (tasks) =>
  h(
    'ul',
    { class: 'commands' },
    tasks.map(([words, command, ...names]) => h('li', { class: 'do' }, `${words} `, copyable(commandLine(command, names)))),
  );
