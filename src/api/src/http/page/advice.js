// What to do about each kind of problem, and the commands to type. The manual has more under the same kinds.

import { h } from './elements.js';

// Clients get errors, or no answer.
const SUFFERED = new Set([
  'no-primary',
  'refuses-writes',
  'proxy-fails',
  'proxy-unrouted',
  'cluster-no-majority',
  'cluster-primary-down',
  'cluster-slots-uncovered',
  'cluster-refuses-clients',
  'cluster-refuses-writes',
  'cluster-merged',
]);

// Clients may get errors, and the nodes cannot tell. These are problems or notes.
const DOUBTFUL = new Set([
  'unknown',
  'primary-silent',
  'promoted-elsewhere',
  'proxy-silent',
  'proxy-refused',
  'proxy-behind',
  'proxy-untracked',
  'cluster-node-unknown',
  'cluster-nodes-disagree',
  'cluster-slots-disputed',
]);

// Stands for the name of the only thing that a problem is about.
const NAME = Symbol('name');
const why = (otherwise = ['status', '--full']) => ['Why:', ['status', NAME], otherwise];
const CLOSE = ['Close them:', ['redis-cluster', 'close', NAME], ['status', '--full']];

// For each kind: some words, the command for one thing, and the command for several.
const ADVICE = {
  'no-primary': why(['status', 'one-copy']),
  'refuses-writes': why(),
  'one-copy': why(['status', 'one-copy']),
  'confirming-replicas': why(),
  unknown: why(['status', 'one-copy']),
  'region-not-ready': ['Which groups:', ['region']],
  'region-behind': ['Which group:', ['region']],
  'host-down': ['Start it, then:', ['status', NAME], ['status', 'hosts']],
  'instance-down': ['Start it, then:', ['status', NAME], ['status', '--full']],
  'node-down': ['Start it:', ['status', 'nodes']],
  'node-not-ready': ['Check its log for the reason:', ['status', 'nodes']],
  'leader-stuck': ['Check its disk and network, or restart it:', ['status', 'nodes']],
  'protection-differs': ['Start it with --protected yes:', ['status', 'nodes']],
  'disk-full': ['Free up disk space:', ['status', 'nodes']],
  stalled: ['Give it more CPU or a faster disk:', ['status', 'nodes']],
  quarantined: why(),
  'promoted-elsewhere': why(),
  'only-keys': why(),
  'missing-keys': why(),
  'instance-certificate': ['Renew it, and reload it in Redis:', ['status', '--full']],
  'quorum-too-high': ['Lower its quorum:', ['status', NAME], ['status', '--full']],
  'refuses-orders': why(),
  'only-watches': ['Stop the other nodes, or take over:', ['changes', 'resume']],
  'given-up': ['Why:', ['history', NAME], ['history']],
  'lost-writes': ['Which writes:', ['lost', NAME], ['lost']],
  'drain-overdue': ['When it is back:', ['undrain', NAME], ['changes']],
  'rollout-stopped': ['Fix the value and apply again:', ['changes']],
  'proxy-fails': ['Check its agent:', ['status', 'proxies']],
  'proxy-unrouted': ['Run cfgserver agent status on its host. Which servers:', ['status', NAME], ['status', 'proxies']],
  'proxy-untracked': ['Run cfgserver agent check on its host. Which servers:', ['status', NAME], ['status', 'proxies']],
  'proxy-behind': ['Check its agent:', ['status', 'proxies']],
  'proxy-ahead': ['Apply the current fleet file:', ['status', 'proxies']],
  'proxy-refused': ['Give its agent a user with the role agent:', ['status', 'proxies']],
  'proxy-silent': ['Start its agent:', ['status', 'proxies']],
  'many-requests': ['Its load:', ['status', NAME], ['status', 'pools']],
  'joined-undecided': ['Inspect both sides, then choose one:', ['joined', NAME]],
  'joined-stopped': ['Why:', ['joined', NAME]],
  'joined-behind': ['Replication lag:', ['joined', NAME]],
  'joined-clock': ['Fix the clock. Conflicts so far:', ['joined', NAME]],
  'joined-unsettled': ['Which keys:', ['joined', NAME]],
  'joined-differs': ['Which keys:', ['joined', NAME]],
  'keeper-fails': ['Run INFO keeper on it for the reason:', ['region']],
  'keeper-disk': ['Free up disk space:', ['region']],
  'keeper-silent': ['Start it:', ['region']],
  certificate: ['Replace the file:', ['status', 'nodes']],
  'many-clients': ['Find the client:', ['status', 'nodes']],
  'slow-subscribers': ['The node log lists them:', ['status', 'nodes']],
  'logins-denied': ['ACL LOG lists the clients:', ['status', 'nodes']],
  'cluster-no-majority': ['Start them. If they are lost:', ['redis-cluster', 'takeover', NAME], ['status', '--full']],
  'cluster-slots-uncovered': CLOSE,
  'cluster-slots-disputed': CLOSE,
  'cluster-slots-open': CLOSE,
  'cluster-change-given-up': ['Fix the cause, then:', ['changes', 'resume', NAME], ['changes']],
  'cluster-majority-in-one-place': ['Rebalance the primaries:', ['balance']],
};

export const isSuffered = (problem) => SUFFERED.has(problem.kind);
export const isDoubtful = (finding) => DOUBTFUL.has(finding.kind);
export const hasAdvice = (finding) => finding.kind in ADVICE;

// `name`: that of the only thing that the problem is about, if there is one.
export function advice(kind, name) {
  const [words, ofOne, ofSeveral = ofOne] = ADVICE[kind] ?? why();
  if (name === undefined || !ofOne.includes(NAME)) return { words, command: ofSeveral };
  return { words, command: ofOne.filter((word) => word !== NAME), name };
}

// Names are those of users: in a shell they stay one word of text.
const quoted = (word) => (/^[\w@%+:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

// The one place where the page writes a command for a POSIX shell. A name that looks like an option follows `--`.
export function shellLine(command, names = [], options = []) {
  const isLikeOption = names.some((name) => name.startsWith('-'));
  const rest = isLikeOption ? [...options, '--', ...names] : [...names, ...options];
  return ['cfgserver', ...command, ...rest].map(quoted).join(' ');
}

// `cfgserver status` takes these words for views of the fleet, whatever else is called so.
const VIEWS = ['hosts', 'pools', 'proxies', 'unused', 'one-copy', 'one-place'];

// The command for the node that serves this page: the reader may be on another host.
export function commandLine(status, command, name) {
  if (command[0] === 'status' && VIEWS.includes(name)) return commandLine(status, ['status', '--full']);
  const node = status.nodes.find((one) => one.id === status.node)?.address;
  return shellLine(command, name === undefined ? [] : [name], node ? ['--node', node] : []);
}

// Without TLS a browser gives scripts no clipboard, but it copies the selection.
function copy({ currentTarget: button }) {
  getSelection().selectAllChildren(button.previousSibling);
  const isCopied = document.execCommand('copy');
  button.dataset.done = isCopied ? 'copied' : 'selected';
  setTimeout(() => delete button.dataset.done, 2_000);
}

export const copyable = (line) =>
  h(
    'span',
    { class: 'command' },
    h('code', null, line),
    h('button', { type: 'button', onclick: copy, 'aria-label': `Copy ${line}` }, 'Copy'),
  );
