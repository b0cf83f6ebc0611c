// Asks the node again and again. The map is asked for every second, and says when anything else is worth asking for.

import { FleetMap } from './map_model.js';

const PAUSE = 1_000;
const PAUSE_HIDDEN = 30_000;
// The node may send nothing for so long.
const PATIENCE = 15_000;
// A browser holds a request while it asks for a password, and ending the request would close that dialog.
const PATIENCE_FOR_LOGIN = 120_000;
// After so long without a reply, the last one counts as old.
export const SILENT = 5_000;
// With more instances, the status is asked for less often, and with the first rows of its lists alone.
const SMALL_FLEET = 1_000;
const FIRST_ROWS = 21;
// News of a large fleet may come all the time: what the node looks at every group for is asked for no more often than this.
const LARGE_PAUSE = 3_000;
const RETRY = 2_000;

// The replies by their paths: `{ value, error, status }`, with the `stamp` of the need and the `spell` of contact.
export const answers = new Map();
export const map = new FleetMap();

export const contact = {
  answeredAt: null,
  // The same by the browser's wall clock, which also runs while the computer sleeps.
  answeredOn: null,
  // Counts the spells of unbroken contact. A reply from an earlier one is old, however healthy it looks.
  spell: 0,
  // When the request for the map went out that is not answered yet.
  askedAt: null,
  // When the last part of a reply arrived.
  heardAt: null,
  // Why there is no new picture: some words, and the reason.
  trouble: null,
  needsLogin: false,
};

const root = location.origin + location.pathname;
const headers = loginInAddress();
const sleepers = new Set();
// The requests besides that for the map which are not answered yet, and when each went out.
const asked = new Map();
// What the view needed after the last map.
let needed = [];

// The page itself needs no login, so a browser never uses that of `http://user:password@host/`. `location` hides it.
function loginInAddress() {
  const { username, password } = new URL(document.URL);
  if (!username && !password) return {};
  const bytes = `${username}:${password}`.replace(/%([\da-f]{2})/gi, (_, code) => String.fromCharCode(parseInt(code, 16)));
  return { Authorization: `Basic ${btoa(bytes)}` };
}

export const mapAge = () => (map.source ? Math.max(performance.now() - contact.answeredAt, Date.now() - contact.answeredOn) : 0);

// By the clock of the node: that of the browser may be wrong.
export const now = () => (map.source ? map.source['time-ms'] + mapAge() : Date.now());

// Whether the view shows a reply from before a break in the contact, such as a restart of the node or a hidden tab.
export function hasOutdated() {
  const isOutdated = (answer) => answer?.value !== undefined && answer.spell !== contact.spell;
  // Of the kept replies only the status ages: the others are records of the past.
  const aging = needed.filter(({ key, isKept }) => !isKept || key === 'v1/status');
  return mapAge() > SILENT || aging.some(({ key }) => isOutdated(answers.get(key)));
}

export const isLarge = () => map.instances > SMALL_FLEET;

export const waitedFor = (key) => (asked.has(key) ? performance.now() - asked.get(key) : 0);

// Ends the pauses between requests.
export function wake() {
  for (const resolve of [...sleepers]) resolve();
}

function pause(ms) {
  return new Promise((resolve) => {
    const end = () => {
      sleepers.delete(end);
      resolve();
    };
    sleepers.add(end);
    if (ms !== Infinity) setTimeout(end, ms);
  });
}

// Whether the node answers a request that needs no login.
const isAlive = () =>
  fetch(`${root}live`, { signal: AbortSignal.timeout(SILENT), cache: 'no-store' }).then(
    (response) => response.ok,
    () => false,
  );

// A reply that arrives slowly is no silence: each part extends the time limit.
async function receive(path) {
  const limit = new AbortController();
  const startedAt = performance.now();
  let timer = null;
  // The map is asked for first, so the browser holds that request.
  let isHeld = path.startsWith('v1/map');
  const giveUp = async () => {
    const mayBeLogin = isHeld && performance.now() - startedAt < PATIENCE_FOR_LOGIN && (await isAlive());
    if (mayBeLogin) extend();
    else limit.abort();
  };
  const extend = () => {
    clearTimeout(timer);
    // Until the first reply, there is nothing that could grow old.
    if (contact.answeredAt !== null) timer = setTimeout(giveUp, PATIENCE);
  };
  try {
    extend();
    const response = await fetch(root + path, { signal: limit.signal, cache: 'no-store', headers });
    isHeld = false;
    const parts = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let text = '';
    for (;;) {
      contact.heardAt = performance.now();
      extend();
      const { done, value } = await parts.read();
      if (done) return { response, text };
      text += value;
    }
  } finally {
    clearTimeout(timer);
  }
}

// A refusal for lack of a permission names the rule that `ACL SETUSER` needs.
function inWords(error) {
  if (!error.startsWith('NOPERM')) return error.replace(/^ERR /, '');
  const [, command] = /'([^']+)' command/.exec(error) ?? [];
  return command ? `this user lacks the permission +${command}` : 'this user lacks a permission';
}

async function ask(path) {
  const { response, text } = await receive(path);
  let value;
  try {
    value = JSON.parse(text);
  } catch {
    value = { error: `invalid response (HTTP ${response.status})` };
  }
  return response.ok && !value.error
    ? { value, status: response.status }
    : { error: inWords(value.error ?? `HTTP ${response.status}`), status: response.status };
}

const isDenied = (answer) => answer.status === 401 || answer.status === 403;

// The id of a picture ends with its version.
const processOf = (picture) => picture.replace(/\d+$/, '');

async function askForMap() {
  contact.askedAt = performance.now();
  const answer = await ask(`v1/map?since=${encodeURIComponent(map.picture)}`).catch(() => null);
  contact.askedAt = null;
  const { trouble: hadTrouble, needsLogin: neededLogin } = contact;
  contact.needsLogin = answer?.status === 401;
  if (!answer) contact.trouble = ['NO RESPONSE from the node', 'The node is unreachable.'];
  else contact.trouble = answer.error ? ['ERROR from the node', answer.error] : null;
  if (contact.trouble) return;
  // Another cluster has this address now.
  if (map.source && map.source.cluster !== answer.value.cluster) answers.clear();
  // Another user may have other permissions.
  if (neededLogin) for (const [key, known] of answers) if (isDenied(known)) answers.delete(key);
  const isOtherProcess = processOf(answer.value.picture) !== processOf(map.picture);
  if (hadTrouble || isOtherProcess || mapAge() > SILENT) contact.spell += 1;
  contact.answeredAt = performance.now();
  contact.answeredOn = Date.now();
  map.take(answer.value);
}

/**
 * Something that a view needs.
 * @typedef {object} Need
 * @property {string} key Its place in `answers`, and its path unless that is given.
 * @property {string} [path]
 * @property {number} [every] It is asked for again after so many milliseconds,
 * @property {*} [stamp] and when this is another one.
 * @property {boolean} [isCostly] The node looks at every group for it.
 * @property {boolean} [isKept] Its last value stays while the node gives no new one; whoever shows it says how old it is.
 * @property {(value: *, known: *) => *} [merge] Makes the value from the reply and the value before.
 */

/** @returns {Need} */
export function statusNeed(isWhole) {
  const key = 'v1/status';
  if (!isLarge()) return { key, every: 2_000, stamp: map.news, isKept: true };
  const every = answers.get(key)?.value?.health === 'ok' ? 10_000 : 5_000;
  return {
    key,
    path: isWhole ? key : `${key}?rows=${FIRST_ROWS}`,
    every,
    stamp: `${map.news} ${isWhole}`,
    isCostly: true,
    isKept: true,
  };
}

// A user who may not see something stays so until the next login.
function isDue({ key, every = Infinity, stamp, isCostly }) {
  const known = answers.get(key);
  if (!known) return true;
  if (key !== 'v1/status' && isDenied(known)) return false;
  if (known.spell !== contact.spell) return true;
  // The loop comes by about once a second.
  const age = performance.now() - known.at + 100;
  const mayPass = known.error && (known.status === undefined || known.status === 503);
  if (known.stamp !== stamp && !(isCostly && isLarge() && age < LARGE_PAUSE)) return true;
  return age >= (mayPass && (every === Infinity || key === 'v1/status') ? RETRY : every);
}

async function meet(need) {
  const { key, path = key, stamp, isKept, merge = (value) => value } = need;
  const at = performance.now();
  const { spell } = contact;
  const answer = await ask(path).catch(() => ({ error: 'no response in time' }));
  const known = answers.get(key)?.value;
  const kept = isKept ? known : undefined;
  answers.set(key, { ...answer, value: answer.value ? merge(answer.value, known) : kept, stamp, spell, at });
}

// Drops a reply whose successor is overdue, as when the node waits for a leader, so that it does not pass for current.
function dropIfOverdue({ key, isKept }) {
  const known = answers.get(key);
  if (known?.value && !isKept && waitedFor(key) > SILENT) answers.set(key, { ...known, value: undefined, error: 'no response yet' });
}

// `needs` returns what is needed now besides the map, and `draw` is called after each reply.
export async function follow(needs, draw) {
  for (;;) {
    await askForMap();
    if (!contact.trouble) {
      needed = needs();
      needed.forEach(dropIfOverdue);
    }
    draw();
    // Each by itself: a request that waits for a leader must not hold the others back.
    for (const need of contact.trouble ? [] : needed) {
      if (asked.has(need.key) || !isDue(need)) continue;
      asked.set(need.key, performance.now());
      meet(need).finally(() => {
        asked.delete(need.key);
        draw();
      });
    }
    // With a wrong password, the browser would ask for another one every time.
    await pause(contact.needsLogin ? Infinity : document.hidden ? PAUSE_HIDDEN : PAUSE);
  }
}
